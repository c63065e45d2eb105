//go:build integration

package proc

import (
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestReachableUsersIsLimitedOnlyWithoutRootAndSu(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "requires root")
	}

	for name, tt := range map[string]struct {
		guardian         []string // options of setpriv
		configured, want []uint32
	}{
		"root":           {[]string{"--no-new-privs"}, []uint32{7}, nil},
		"su is possible": {[]string{"--reuid=5"}, []uint32{7}, nil},
		"daemon as root": {[]string{"--reuid=5", "--no-new-privs"}, []uint32{7, 0}, nil},
		"confined":       {[]string{"--reuid=5", "--no-new-privs"}, []uint32{7}, []uint32{5, 7}},
	} {
		cmd := exec.Command(testenv.RequireProgram(t, "setpriv"), append(tt.guardian, "sh", "-c", "echo; exec sleep 60")...)
		out, _ := cmd.StdoutPipe()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}

		out.Read(make([]byte, 1))
		if got := ReachableUsers(cmd.Process.Pid, tt.configured); !slices.Equal(got, tt.want) {
			t.Errorf("%s: ReachableUsers = %v, want %v", name, got, tt.want)
		}
		cmd.Process.Kill()
		cmd.Wait()
	}
}
