# The "Other tasks" of consortium.md. `runbooks.rs` puts these functions before each.

home() { echo host$1/state/n$1; }
unit() { ssh host$2 systemctl $1 quorate@n$2; }
ready() { until quorate kv put app/greeting ready yes --within 5s; do sleep 1; done; }
install() { quorate validator install cluster/n$1.bundle --into $(home $1) ${2-}; }
renew() {
    quorate init-node --card $(home $1)/n$1.card --again --authority cluster
    install "$@"
}
key_of() { quorate certs show $1 | sed -n 's|^key id *||p' | head -n 1; }
set_in_node() {
    sed -i.bak "s|^data_dir.*|&\\
$2|" $(home $1)/node.toml
}
# Runs a subcommand of `member` as the operators of a quorum.
approve() {
    jobs=
    for n in 1 2 3; do
        quorate --connect $(home $n)/operator/client.toml member "$@" &
        jobs="$jobs $!"
    done
    for job in $jobs; do wait $job; done
}
ask_to_join() {
    rm -f join.change
    quorate validator join --config $(home $1)/node.toml --out join.change
}
approve_revocation() {
    for n in $2; do
        set_in_node $n "approved_revocations = ['$(key_of $1)']"
        unit restart $n
        ready
    done
}

## use several groups
quorate init-cluster --cards n1.card,n2.card,n3.card,n4.card --signed-frames --out cluster
sed -i.bak 's|^groups .*|groups = 2|' cluster/cluster.toml cluster/client/client.toml
for n in 1 2 3 4; do
    install $n
    sed -i.bak 's|^groups .*|groups = 2|' $(home $n)/node.toml $(home $n)/*/client.toml
    unit start $n
done
export QUORATE_CONNECT=cluster/client/client.toml
until quorate status; do sleep 1; done

## return with the old keys
# A client that lists only three validators keeps its lock when one of them goes.
grep -v '^1 = ' cluster/client/client.toml >cluster/client/three.toml
quorate --connect cluster/client/three.toml lock run app/locks l -- sh -c ': >held; until [ -e done ]; do sleep 1; done' &
holder=$!
until [ -e held ]; do sleep 1; done
approve remove n4
quorate --connect cluster/client/three.toml kv put app/greeting hello world
: >done
wait $holder
ask_to_join 4
approve approve join.change

## return with new keys
approve remove n4
unit stop 4
quorate certs revoke --node n4 --authority cluster || test $? = 1
approve_revocation $(home 4)/node.pem '1 2 3'
rm -r $(home 4)
quorate validator init n4=10.0.0.4:7410 --out $(home 4)
renew 4 --returning
unit start 4
ask_to_join 4
approve approve join.change

## add a client
quorate validator new-client shop --card $(home 2)/n2.card
renew 2
quorate access grant shop@n2 'app/*' read
quorate --connect $(home 2)/shop/client.toml kv get app/greeting hello

## renew the TLS certificates
mv $(home 2)/shop laptop
renew 2
cp $(home 2)/shop/*.pem laptop
quorate --connect laptop/client.toml kv get app/greeting hello

## replace the authority
cp cluster/authority.pem old.pem
cp cluster/n4.bundle old.bundle
quorate certs rotate --authority cluster
ready
for file in $(find host? -name authority.pem); do cat cluster/authority.pem >>$file; done
for n in 1 2 3 4; do renew $n; done
ready
quorate certs revoke --retired --authority cluster || test $? = 1
for n in 1 2 3 4; do install $n; done
approve_revocation old.pem '1 2 3 4'
quorate validator install old.bundle --into $(home 4) 2>&1 | grep 'newest bundle'
install 4
quorate --connect $(home 3)/client/client.toml kv get app/greeting hello
if quorate --connect laptop/client.toml kv get app/greeting hello --within 2s; then false; fi

## continue after a
quorate backup saved
quorate access key client@n3 $(quorate access keygen later.signing)
quorate certs revoke --client client@n3 --authority cluster
quorate certs revoke --client client@n4 --authority cluster
for n in 1 2 3 4; do unit stop $n; rm -r $(home $n); done
mv cluster old
unset QUORATE_CONNECT
mkdir $(home 1)
quorate restore saved --data-dir $(home 1)/data
quorate init-cluster --from $(home 1)/data --driver quorum --signed-frames --nodes n1=10.0.0.1:7410 --out cluster
quorate driver switch --to quorum --config cluster/n1/node.toml
cp -r cluster/n1 host1/state
set_in_node 1 "operators = ['$(key_of cluster/client/client.pem)']"
unit start 1
cp old/client/signing.key cluster/client
sed -i.bak 's|^key_file.*|&\
signing_key_file = "signing.key"|' cluster/client/client.toml
grep confirm_answers cluster/client/client.toml
export QUORATE_CONNECT=cluster/client/client.toml
ready
quorate certs revoke --again --authority old 2>warnings
grep 'revoke --client client@n3' warnings
quorate certs revoke --client client@n3 --authority cluster
test "$(quorate access list | grep -c '^key  *client@')" = 2
quorate validator init n2=10.0.0.2:7410 --out $(home 2)
renew 2
unit start 2
ask_to_join 2
quorate member approve join.change
echo '2 = "10.0.0.2:7410"' >>cluster/client/client.toml
