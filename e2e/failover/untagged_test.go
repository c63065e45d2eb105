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
	"time"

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

	if !strings.Contains(ini, "daemons-stop-grace") {
		ini = "daemons-stop-grace = 500ms\n" + ini
	}

	c := harness.NewCluster(t, 1, "[cohort]\nlegion = l 100\n"+ini, nil)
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

// orphanAge is the time after which an orphan no longer counts as one that the exit of a daemon has left.
const orphanAge = 1500 * time.Millisecond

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
				time.Sleep(orphanAge)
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

// withDatabase gives a legion a second program, so that the owner of an orphan is not certain.
const withDatabase = "daemon-pid-namespace = off\nlegion-lord = l cmd:" + startDatabase + "\n"

// signalSu sends sig to the su that has started a process.
func signalSu(c *harness.Cluster, pid int, sig syscall.Signal) {
	c.T.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		c.T.Fatal(err)
	}

	var parent int
	if _, err := fmt.Sscan(harness.ProcStatusField(status, "PPid"), &parent); err != nil {
		c.T.Fatal(err)
	}
	signalPID(c.T, parent, sig)
}

func TestUntaggedWorkerNeverRunsBesideSuccessor(t *testing.T) {
	t.Parallel()
	const (
		server = `./login "sleep 902 & exec sleep 901"`
		other  = "daemon-pid-namespace = on\nlegion-attach-daemon2 = l name=other,cmd=sleep 1000\n"
	)
	killSu := func(c *harness.Cluster, pid int) { signalSu(c, pid, syscall.SIGKILL) }
	terminateSu := func(c *harness.Cluster, pid int) { signalSu(c, pid, syscall.SIGTERM) }
	killMaster := func(c *harness.Cluster, pid int) { signalPID(c.T, pid, syscall.SIGKILL) }
	restart := func(c *harness.Cluster, _ int) { c.Nodes[0].StartAdmin("daemons restart web") }

	for name, tt := range map[string]struct {
		ini, command string
		fault        func(c *harness.Cluster, master int)
		endsEpoch    bool
	}{
		"su is killed":                 {withDatabase, server, killSu, true},
		"su is killed behind a shell":  {withDatabase, server + "; exit 1", killSu, true},
		"su is killed in a namespace":  {other, server, killSu, true},
		"master is killed":             {withDatabase, server, killMaster, true},
		"su outlives master":           {withDatabase, server, terminateSu, false},
		"restart":                      {withDatabase, server, restart, false},
		"tagged daemon beside orphans": {withDatabase, "sleep 902 & exec sleep 901", killMaster, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startWithLogin(t, tt.ini+"legion-attach-daemon2 = l name=web,cmd="+tt.command+"\n")
			oldMaster := awaitSleeping(c, master, 0)
			oldWorker := awaitSleeping(c, worker, 0)
			epoch := c.Epoch(c.Nodes[0])
			time.Sleep(orphanAge)

			tt.fault(c, oldMaster)
			awaitSleeping(c, master, oldMaster)

			if slices.Contains(sleeping(c, worker), oldWorker) || slices.Contains(sleeping(c, master), oldMaster) {
				t.Error("an old process runs beside the new master")
			}
			if ended := c.Epoch(c.Nodes[0]) != epoch; ended != tt.endsEpoch {
				t.Errorf("the epoch has ended: %t", ended)
			}
			if tt.ini == withDatabase {
				harness.WaitUntil(t, "one database runs", func() bool { return len(sleeping(c, database)) == 1 })
			}
		})
	}
}

func TestOtherDaemonFinishesItsWorkWhenOrphansEndEpoch(t *testing.T) {
	t.Parallel()
	c := startWithLogin(t, `daemons-stop-grace = 20s
legion-attach-daemon2 = l name=other,cmd=trap 'sleep 2; echo yes >finished; exit' TERM; sleep 903 & wait
legion-attach-daemon = l ./login "exec sleep 901"
`)
	old := awaitSleeping(c, master, 0)
	awaitSleeping(c, database, 0)

	signalSu(c, old, syscall.SIGKILL)
	awaitSleeping(c, master, old)

	if c.FileText("finished") == "" {
		t.Error("the other daemon was killed")
	}
}

func TestCrashLoopWithOrphansHoldsNodeDown(t *testing.T) {
	t.Parallel()
	c := startWithLogin(t, withDatabase+`legion-attach-daemon = l ./login "sleep 902 & exit 1"`+"\n")
	log := c.Nodes[0].Log

	harness.WaitUntil(t, "the node is held down", func() bool { return strings.Contains(log.String(), "this node is held down") })
	if !strings.Contains(log.String(), "crash loop and leaves orphans") {
		t.Error("the log does not name the crash loop")
	}
}

// countLines returns the number of lines in a file of the cluster.
func countLines(c *harness.Cluster, name string) int { return strings.Count(c.FileText(name), "\n") }

// The orphans are those of the daemon that exits, or tasks of the other daemon. They exit by themselves.
func TestShortLivedOrphansDelayOnlyRestartOfTheirDaemon(t *testing.T) {
	t.Parallel()
	const (
		idle  = "exec sleep 903"
		tasks = `sleep 903 & while :; do ./login "(sleep 1.5 || echo killed >&2) &"; sleep 0.1; done`
	)
	for name, tt := range map[string]struct{ command, other string }{
		"after a success":           {`./login "sleep 4 & sleep 0.5"`, idle},
		"after a failure":           {`./login "sleep 1.5 & sleep 0.5; exit 1"`, idle},
		"tasks of the other daemon": {"sleep 1; exit 1", tasks},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startWithLogin(t, "daemons-stop-grace = 10s\n"+
				"legion-attach-daemon2 = l name=other,cmd="+tt.other+"\n"+
				"legion-attach-daemon2 = l name=web,cmd=echo >>starts; "+tt.command+"\n")
			healthy := awaitSleeping(c, database, 0)
			epoch := c.Epoch(c.Nodes[0])

			harness.WaitUntil(t, "two restarts", func() bool { return countLines(c, "starts") >= 3 })

			if c.Epoch(c.Nodes[0]) != epoch || !slices.Contains(sleeping(c, database), healthy) {
				t.Error("the healthy daemon was restarted")
			}
			if log := c.Nodes[0].Log.String(); !strings.Contains(log, "delaying the restart") || strings.Contains(log, "line=killed") {
				t.Error("the restart did not wait for the orphans")
			}
		})
	}
}

func TestRestartWaitsForWorkerThatOrphanHasDetached(t *testing.T) {
	t.Parallel()
	c := startWithLogin(t, withDatabase+`legion-attach-daemon = l ./login "(while kill -0 \$\$; do sleep 1; done; sleep 0.5; setsid sleep 902 &) & exec sleep 901"`+"\n")
	oldMaster := awaitSleeping(c, master, 0)
	time.Sleep(orphanAge)

	signalPID(t, oldMaster, syscall.SIGKILL)
	oldWorker := awaitSleeping(c, worker, 0)
	awaitSleeping(c, master, oldMaster)

	if slices.Contains(sleeping(c, worker), oldWorker) {
		t.Error("the old worker runs beside the new master")
	}
}

func TestOrphanGetsStopGraceWhenItEndsEpoch(t *testing.T) {
	t.Parallel()
	c := startWithLogin(t, withDatabase+`daemons-stop-grace = 10s
legion-attach-daemon = l ./login "(trap \"sleep 1; echo cleaned up; exit\" TERM; sleep 902 & wait) & exec sleep 901"
`)
	old := awaitSleeping(c, master, 0)
	awaitSleeping(c, worker, 0)
	time.Sleep(orphanAge)

	signalPID(t, old, syscall.SIGKILL)

	harness.WaitUntil(t, "the orphan has cleaned up", func() bool { return strings.Contains(c.Nodes[0].Log.String(), `line="cleaned up"`) })
}
