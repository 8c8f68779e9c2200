// One of three durable dragonboat nodes, with a map as the state of each group. Node 1 also runs
// the callers, and prints their puts per second. The script `compare` starts all three.
//
//	dragonboat NODE GROUPS CALLERS DIR
package main

import (
	"context"
	"encoding/binary"
	"encoding/gob"
	"fmt"
	"io"
	"math/rand"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

type store struct{ rows map[string]string }

func (s *store) Update(e sm.Entry) (sm.Result, error) {
	s.rows[string(e.Cmd[:8])] = string(e.Cmd[8:])
	return sm.Result{}, nil
}
func (s *store) Lookup(key any) (any, error) { return s.rows[key.(string)], nil }
func (s *store) SaveSnapshot(w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return gob.NewEncoder(w).Encode(s.rows)
}
func (s *store) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return gob.NewDecoder(r).Decode(&s.rows)
}
func (s *store) Close() error { return nil }

func main() {
	arg := func(i int) uint64 { n, _ := strconv.ParseUint(os.Args[i], 10, 64); return n }
	node, groups, callers := arg(1), arg(2), arg(3)
	for _, name := range []string{"raft", "rsm", "transport", "dragonboat", "logdb", "config"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	members := map[uint64]string{1: "127.0.0.1:28301", 2: "127.0.0.1:28302", 3: "127.0.0.1:28303"}
	settings := config.NodeHostConfig{
		NodeHostDir: os.Args[4], RTTMillisecond: 100, RaftAddress: members[node],
	}
	settings.Expert = config.GetDefaultExpertConfig()
	if os.Getenv("ONE_WORKER") != "" { // All groups then share a flush.
		settings.Expert.Engine.ExecShards, settings.Expert.LogDB.Shards = 1, 1
	}
	host, err := dragonboat.NewNodeHost(settings)
	if err != nil {
		panic(err)
	}
	for g := uint64(1); g <= groups; g++ {
		group := config.Config{
			ReplicaID: node, ShardID: g, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true,
		}
		create := func(_, _ uint64) sm.IStateMachine { return &store{map[string]string{}} }
		if err := host.StartReplica(members, false, create, group); err != nil {
			panic(err)
		}
	}
	if node != 1 {
		time.Sleep(time.Minute)
		return
	}
	for g := uint64(1); g <= groups; g++ {
		for _, _, ok, _ := host.GetLeaderID(g); !ok; _, _, ok, _ = host.GetLeaderID(g) {
			time.Sleep(50 * time.Millisecond)
		}
	}
	var done atomic.Int64
	for range callers {
		go func() {
			for {
				key, command := rand.Uint64()%10000, make([]byte, 72)
				binary.BigEndian.PutUint64(command, key)
				ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
				session := host.GetNoOPSession(key%groups + 1)
				if _, err := host.SyncPropose(ctx, session, command); err == nil {
					done.Add(1)
				}
				cancel()
			}
		}()
	}
	time.Sleep(time.Second)
	before := done.Load()
	time.Sleep(3 * time.Second)
	fmt.Println((done.Load() - before) / 3)
}
