package daemons

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons/vip"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestStateFileFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "statefile", stateFile{
		Token: "0123456789abcdef", PID: 1, StartTime: 2, KernelBootID: "boot-id", Legion: "web", Epoch: 3, Node: "node-a", Incarnation: 4,
		Cgroup: "/sys/fs/cgroup/cohort-1", Users: []uint32{5, 6}, UnlordHooks: []string{"true"}, HookTimeout: time.Second, ShutdownTimeout: time.Minute,
		WorkDir: "/srv/current", EpochDir: "/srv/1",
		VIPs: []vip.Address{{Prefix: netip.MustParsePrefix("192.0.2.10/24"), Interface: "eth0"}},
	})
}
