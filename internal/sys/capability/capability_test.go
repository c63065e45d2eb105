//go:build integration

package capability

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

const modeEnv = "CAPABILITY_TEST_MODE"

func TestMain(m *testing.M) {
	mode := os.Getenv(modeEnv)
	if mode == "" {
		os.Exit(m.Run())
	}
	if err := printSetsOfProgram(mode); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// printSetsOfProgram runs a program that prints its capability sets. mode selects how it is started.
func printSetsOfProgram(mode string) error {
	cmd := exec.Command("/bin/grep", "-E", "^Cap(Inh|Prm|Eff|Amb)", "/proc/self/status")
	cmd.Stdout = os.Stdout
	if mode == "Start" { // without ConfineProcess, as in a binary that uses cgo
		if err := Start(cmd); err != nil {
			return err
		}
		return cmd.Wait()
	}

	if err := ConfineProcess(); err != nil {
		return err
	}

	switch mode {
	case "Granted":
		cmd.SysProcAttr = &syscall.SysProcAttr{AmbientCaps: Granted()}
	case "WithGranted":
		return WithGranted(cmd.Run)
	case "after WithGranted":
		if err := WithGranted(func() error { return nil }); err != nil {
			return err
		}
	}
	return cmd.Run()
}

func TestProgramInheritsCapabilitiesOnlyOnRequest(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "requires root")
	}
	const none, both = 0, 1<<unix.CAP_KILL | 1<<unix.CAP_SYSLOG // one from each half of a set
	modes := map[string]uint64{"Start": none, "Granted": both, "WithGranted": both}
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_GETPID, 0, 0, 0); errno != unix.ENOTSUP { // no cgo
		modes["ConfineProcess"], modes["after WithGranted"] = none, none
	}

	for mode, want := range modes {
		cmd := exec.Command("/proc/self/exe")
		cmd.Env = []string{modeEnv + "=" + mode}
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Credential:  &syscall.Credential{Uid: 65534, Gid: 65534},
			AmbientCaps: []uintptr{unix.CAP_KILL, unix.CAP_SYSLOG},
		}

		out, err := cmd.CombinedOutput()
		if err != nil || strings.Count(string(out), fmt.Sprintf("\t%016x\n", want)) != 4 {
			t.Errorf("%s: error %v, want all four sets to be %x:\n%s", mode, err, want, out)
		}
	}
}
