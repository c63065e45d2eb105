//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// loginScript runs its argument in the cluster's directory through a real su. The command has a session of its own and neither
// tag, whatever the PAM configuration of the machine.
const loginScript = `#!/bin/sh
exec su -s /bin/sh - nobody -c "cd $PWD; exec prlimit --rttime=unlimited sh -c '$1'"
`

// startWithLogin starts a root node whose programs can run ./login.
func startWithLogin(t *testing.T, ini string) *harness.Cluster {
	t.Helper()
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "su requires root")
	}
	testenv.RequireProgram(t, "su")

	c := harness.NewCluster(t, 1, "[cohort]\nlegion = l 100\ndaemons-stop-grace = 500ms\n"+ini, nil)
	harness.WriteFile(t, filepath.Join(c.Dir, "login"), loginScript)
	harness.Output(t, c.Dir, "chmod", "755", "login", ".", "..")
	c.StartAll()
	c.WaitReady()
	return c
}

// sleeping returns the PIDs of the cluster's processes that run sleep with this argument.
func sleeping(c *harness.Cluster, seconds int) (pids []int) {
	for _, p := range c.Processes() {
		if p.Command == fmt.Sprint("sleep ", seconds) {
			pids = append(pids, p.PID)
		}
	}
	return pids
}

// awaitSleeping waits for a process other than old that runs sleep with this argument, and returns its PID.
func awaitSleeping(c *harness.Cluster, seconds, old int) (pid int) {
	c.T.Helper()
	harness.WaitUntil(c.T, fmt.Sprint("a new sleep ", seconds), func() bool {
		for _, pid = range sleeping(c, seconds) {
			if pid != old {
				return true
			}
		}
		return false
	})
	return pid
}

// The arguments of sleep that identify the processes of these tests.
const master, worker, database = 901, 902, 903

const (
	// detachingServer has a worker that is an orphan in a session of its own.
	detachingServer = `./login "(setsid sleep 902 &); exec sleep 901"`
	// startDatabase leaves a process like that, and exits.
	startDatabase = `./login "(setsid sleep 903 >/dev/null 2>&1 &)"`
)

func TestUntaggedWorkerOfOnlyProgramIsKilledAfterCrash(t *testing.T) {
	t.Parallel()
	const legionDaemon = "legion-attach-daemon = l " + detachingServer + "\n"
	for name, ini := range map[string]string{
		"local daemon":                   "attach-daemon = " + detachingServer + "\n",
		"after a hook that left nothing": legionDaemon + "daemon-pid-namespace = off\nlegion-lord = l cmd:true\n",
		"alone in the PID namespace":     legionDaemon + "daemon-pid-namespace = on\nlegion-lord = l cmd:" + startDatabase + "\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startWithLogin(t, ini)
			oldMaster := awaitSleeping(c, master, 0)
			oldWorker := awaitSleeping(c, worker, 0)

			signalPID(t, oldMaster, syscall.SIGKILL)
			awaitSleeping(c, master, oldMaster)
			if slices.Contains(sleeping(c, worker), oldWorker) {
				t.Error("the old worker runs beside the new master")
			}
			if strings.Contains(ini, startDatabase) && len(sleeping(c, database)) != 1 {
				t.Error("the hook's database was killed")
			}
		})
	}
}

// The guardian has another program, whose database must survive. One worker has left the session, and becomes an
// orphan when the master exits. The other already is an orphan, in the session of the master.
func TestUntaggedDescendantsAreKilledAfterStop(t *testing.T) {
	t.Parallel()
	const (
		server = `./login "setsid sleep 902 & (sleep 904 &); exec sleep 901"`
		other  = "legion-attach-daemon2 = l name=other,cmd=" + startDatabase + "; exec sleep 1000\n"
		orphan = 904
	)
	for name, tt := range map[string]struct{ ini, command string }{
		"restart":  {"legion-attach-daemon2 = l name=web,cmd=" + server, "daemons restart web"},
		"harakiri": {"cron2 = legion=l,every=1s,unique=1,harakiri=5 " + server, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startWithLogin(t, other+tt.ini+"\n")
			var old map[int]int
			harness.WaitUntil(t, "all processes run", func() bool {
				old = map[int]int{}
				for _, p := range c.Processes() { // one listing, so that they belong to the same run
					for _, kind := range []int{database, master, worker, orphan} {
						if p.Command == fmt.Sprint("sleep ", kind) {
							old[kind] = p.PID
						}
					}
				}
				return len(old) == 4
			})

			if tt.command != "" {
				c.Nodes[0].StartAdmin(tt.command)
			}
			awaitSleeping(c, master, old[master])
			for kind, pid := range old {
				if runs := slices.Contains(sleeping(c, kind), pid); runs != (kind == database) {
					t.Errorf("the old sleep %d runs: %t", kind, runs)
				}
			}
		})
	}
}

func TestUntaggedOrphanOfUnknownProgramIsOnlyLogged(t *testing.T) {
	t.Parallel()
	for name, ini := range map[string]string{
		"hook":   "daemon-pid-namespace = off\nlegion-lord = l cmd:" + startDatabase,
		"job":    "daemon-pid-namespace = off\ncron2 = legion=l,every=1s mkdir once || exit 0; " + startDatabase,
		"daemon": "daemon-pid-namespace = on\nlegion-attach-daemon2 = l name=other,cmd=" + startDatabase + "; exec sleep 1000",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startWithLogin(t, "legion-attach-daemon = l "+detachingServer+"\n"+ini+"\n")
			log := c.Nodes[0].Log
			pid := awaitSleeping(c, database, 0)
			current := awaitSleeping(c, master, 0)
			for range 2 {
				signalPID(t, current, syscall.SIGKILL)
				current = awaitSleeping(c, master, current)
			}

			if !slices.Contains(sleeping(c, database), pid) {
				t.Error("the database was killed")
			}
			named := fmt.Sprintf("(pid %d)", pid)
			harness.WaitUntil(t, "the log names the database", func() bool { return strings.Contains(log.String(), named) })
			if n := strings.Count(log.String(), named); n != 1 {
				t.Errorf("the log names the database %d times, want once", n)
			}
		})
	}
}
