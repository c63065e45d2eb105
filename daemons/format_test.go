package daemons

import (
	"encoding/hex"
	"net/netip"
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons/internal/protocol"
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

func TestHandoffStateMatchesGolden(t *testing.T) {
	sample := testenv.Sample[*handoffState]()

	// The decoder copies these fields from the assignment.
	spec := sample.assignment.Spec
	sample.status[0].Name = spec.Daemons[0].Name
	sample.status[0].Command = spec.Daemons[0].Command
	sample.status[0].Legion = spec.Legion
	sample.status[0].Epoch = spec.Epoch

	encode := func(h *handoffState) []byte {
		c := protocol.Codec{Buf: []byte{protocol.Version}}
		h.transcode(&c)
		return c.Buf
	}
	testenv.GoldenBinary(t, "handoff", encode, parseHandoffState, sample)
}

// A guardian keeps the defaults of the binary that started it, so a new default would restart its daemons.
func TestFingerprintMatchesGolden(t *testing.T) {
	full := Fingerprint(testenv.Sample[Spec]())
	defaults := Fingerprint(Spec{Daemons: []Daemon{{Command: "worker"}}})
	testenv.GoldenText(t, "fingerprint", hex.EncodeToString(full), hex.EncodeToString(defaults))
}
