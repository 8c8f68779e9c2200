// Package testserver replaces the one of k8s.io/apiserver, so that Kubernetes' storage tests run
// on quorate. Each test gets a new cluster from the command in $DEV_COMMAND.
package testserver

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// NewTestConfig returns etcd's settings, of which only the interval of progress has an effect.
func NewTestConfig(testing.TB) *embed.Config { return embed.NewConfig() }

// RunEtcd starts a cluster that ends with the test, and returns a client of its first node.
func RunEtcd(t testing.TB, settings *embed.Config) *kubernetes.Client {
	words := append(strings.Fields(os.Getenv("DEV_COMMAND")), "--dir", t.TempDir())
	dev := exec.Command(words[0], words[1:]...)
	interval := "10m"
	if settings != nil && settings.WatchProgressNotifyInterval > 0 {
		interval = settings.WatchProgressNotifyInterval.String()
	}
	dev.Env = append(os.Environ(), "QUORATE_ETCD_PROGRESS_INTERVAL="+interval)
	log, err := dev.StderrPipe()
	if err == nil {
		err = dev.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dev.Process.Signal(syscall.SIGTERM); dev.Wait() })

	listens, url := regexp.MustCompile(`n1 has the etcd API at (\S+)`), ""
	for lines := bufio.NewScanner(log); lines.Scan() && !strings.HasSuffix(lines.Text(), "n1 is ready"); {
		if found := listens.FindStringSubmatch(lines.Text()); found != nil {
			url = found[1]
		}
	}
	go io.Copy(io.Discard, log)
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	// Some tests count the calls.
	calls := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes, client.KV = calls, storagetesting.NewKVRecorder(client.KV, calls)
	return client
}
