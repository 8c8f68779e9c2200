"""Uses the etcd API at HOST:PORT through aetcd (gRPC) and etcd3gw (JSON)."""

import asyncio
import sys

import aetcd
from etcd3gw.client import Etcd3Client


async def main(host, port):
    json = Etcd3Client(host, port)
    async with aetcd.Client(host, port) as grpc:
        # Each client reads what the other has written, so both encodings must agree.
        changes = await grpc.watch_prefix(b"jobs/", prev_kv=True)
        lease = json.lease(600)
        assert json.create("jobs/1", "new", lease=lease) and not json.create("jobs/1", "again")
        job = await grpc.get(b"jobs/1")
        assert (job.value, job.version, job.lease) == (b"new", 1, lease.id)

        is_new = grpc.transactions.mod(b"jobs/1") == job.mod_revision
        start = grpc.transactions.put(b"jobs/1", b"running", lease=lease.id)
        for expected in [True, False]:
            assert (await grpc.transaction([is_new], [start], []))[0] is expected
        assert json.get("jobs/1") == [b"running"] and lease.keys() == [b"jobs/1"]
        assert lease.refresh() == 600
        await grpc.revoke_lease(lease.id)

        seen = []
        async for event in changes:
            seen.append((event.kind, event.prev_kv.value))
            if len(seen) == 3:
                break
        assert seen == [("PUT", b""), ("PUT", b"new"), ("DELETE", b"running")], seen

        large = bytes(1_400_000)
        await grpc.put(b"large", large)
        assert json.get("large") == [large]
        await grpc.compact(job.mod_revision + 1, physical=True)
        assert (await grpc.status()).version == "3.7.0" and len(json.members()) == 1
    print("aetcd and etcd3gw work")


host, port = sys.argv[1].split(":")
asyncio.run(asyncio.wait_for(main(host, int(port)), 120))
