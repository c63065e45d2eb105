//go:build compose

package deploy

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// awaitProcess waits until a machine runs the command line in a process other than old. It returns the machine and the PID.
func (c *systemdCluster) awaitProcess(t *testing.T, command, old string) (on *systemdMachine, pid string) {
	t.Helper()
	harness.WaitUntil(t, "a new process runs "+command, func() bool {
		for _, on = range c.machines {
			for _, pid = range on.pids(command) {
				if pid != old {
					return true
				}
			}
		}
		return false
	})
	return on, pid
}

// pids returns the processes that have exactly this command line.
func (m *systemdMachine) pids(command string) []string {
	out, _ := m.try("pgrep -xf '" + command + "'") // fails if there is none
	return strings.Fields(out)
}

// isRunning reports whether the process exists.
func (m *systemdMachine) isRunning(pid string) bool {
	_, err := m.try("kill -0 " + pid)
	return err == nil
}

// testUsers runs programs that lose the guardian's tags.
func (c *systemdCluster) testUsers(t *testing.T) {
	const (
		master, worker, database = "sleep 901", "sleep 902", "sleep 903"
		legion                   = "legion = jobs 100\nlegion-failover = jobs no\n"
	)
	unit := map[string]string{
		"/usr/local/bin/server":   "#!/bin/sh\n(setsid env -i " + worker + " &)\nexec " + master + "\n",
		"/usr/local/bin/report":   "#!/bin/sh\ntrap '' TERM\nsetsid " + worker + " &\nexec " + master + "\n",
		"/usr/local/bin/database": "#!/bin/sh\nsetsid " + database + " >/dev/null 2>&1 &\n",
	}
	root := with(unit, rootDropIn, guideFile(t, rootDropIn))

	// replace waits for the next master after fault, and reports whether the old worker still runs.
	replace := func(t *testing.T, fault string) (survived bool) {
		t.Helper()
		m, oldMaster := c.awaitProcess(t, master, "")
		_, oldWorker := c.awaitProcess(t, worker, "")
		m.run(t, strings.ReplaceAll(fault, "MASTER", oldMaster))
		if next, _ := c.awaitProcess(t, master, oldMaster); next != m {
			t.Fatal("the legion has moved, which ends all of its processes")
		}
		return m.isRunning(oldWorker)
	}

	for name, tt := range map[string]struct {
		daemon string
		files  map[string]string
	}{
		"su":            {"cmd=su - app -c server", root},
		"sudo":          {"cmd=sudo -u app server", root},
		"runuser":       {"cmd=runuser -l app -c server", root},
		"su under unit": {"uid=root,cmd=su app -c /usr/local/bin/server", unit},
		"LimitRTTIME":   {"cmd=server", with(unit, dropInDir+"test.conf", "[Service]\nLimitRTTIME=1s\n")},
	} {
		t.Run("crash behind "+name, func(t *testing.T) {
			c.start(t, legion+"legion-attach-daemon2 = jobs "+tt.daemon+"\n", tt.files)
			if replace(t, "kill -KILL MASTER") {
				t.Error("the old worker runs beside the new master")
			}
		})
	}

	const startDatabase = "legion-lord = jobs cmd:su - app -c database\n"
	t.Run("harakiri", func(t *testing.T) {
		c.start(t, legion+startDatabase+"daemons-stop-grace = 1s\ncron2 = legion=jobs,every=1s,unique=1,harakiri=5 su - app -c report\n", root)
		m, pid := c.awaitProcess(t, database, "")
		if replace(t, "true") {
			t.Error("the old worker runs beside the next run")
		}
		if !m.isRunning(pid) {
			t.Error("the hook's database was killed")
		}
	})

	t.Run("owner is uncertain", func(t *testing.T) {
		c.start(t, legion+startDatabase+"daemon-pid-namespace = off\nlegion-attach-daemon = jobs su - app -c server\n", root)
		m, pid := c.awaitProcess(t, database, "")
		replace(t, "sleep 2; kill -KILL MASTER") // the worker is then an earlier orphan too
		if !m.isRunning(pid) {
			t.Error("the hook's database was killed")
		}
		m.awaitJournal(t, "cohort", "program is unknown.*(pid "+pid+")")
	})
}

// awaitJournal waits until the unit's current or last run has logged a line that matches a basic regular expression.
func (m *systemdMachine) awaitJournal(t *testing.T, unit, pattern string) {
	t.Helper()
	harness.WaitUntil(t, "the journal has "+pattern, func() bool {
		_, err := m.try("journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID " + unit + ") | grep '" + pattern + "'")
		return err == nil
	})
}

// testRestrictions adds settings to a unit with which cohort cannot supervise programs.
func (c *systemdCluster) testRestrictions(t *testing.T) {
	const (
		dropIn = dropInDir + "test.conf"
		daemon = "legion-attach-daemon2 = jobs uid=app,cmd=sleep 1000"
	)
	m := c.machines[0]

	for name, tt := range map[string]struct{ setting, message string }{
		"without CAP_KILL":      {"CapabilityBoundingSet=~CAP_KILL\nAmbientCapabilities=~CAP_KILL", "uid: .* CAP_KILL"},
		"ProtectProc invisible": {"ProtectProc=invisible", "mount /proc with gid="},
		"ProtectProc noaccess":  {"ProtectProc=noaccess", "mount /proc with gid="},
	} {
		t.Run(name, func(t *testing.T) {
			c.start(t, "legion = jobs 100\n", map[string]string{dropIn: "[Service]\nRestart=no\n" + tt.setting + "\n"})
			m.run(t, "echo '"+daemon+"' >>/etc/cohort/cohort.ini")
			m.run(t, "if cohort reload >/var/tmp/out 2>&1; then exit 1; fi; cat /var/tmp/out; grep '"+tt.message+"' /var/tmp/out")
			m.run(t, "systemctl is-active cohort")

			if _, err := m.try("systemctl restart cohort"); err == nil {
				t.Fatal("the node has started")
			}
			m.awaitJournal(t, "cohort", tt.message)
		})
	}

	const (
		advice = "SIGSYS.*SystemCallErrorNumber=EPERM"
		remedy = "SystemCallErrorNumber=EPERM"
	)
	for name, filter := range map[string]string{"daemon": "@system-service", "guardian": "~@resources"} {
		t.Run("system call filter kills "+name, func(t *testing.T) {
			c.start(t, "daemon-pid-namespace = on\n", map[string]string{dropIn: "[Service]\nSystemCallFilter=" + filter + "\n"})
			m.run(t, "echo 'attach-daemon = sleep 1000' >>/etc/cohort/cohort.ini; systemctl restart cohort")
			m.awaitJournal(t, "cohort", advice)

			m.run(t, "echo "+remedy+" >>"+dropIn+"; systemctl daemon-reload; systemctl restart cohort")
			harness.WaitUntil(t, "the daemon runs", func() bool { return len(m.pids("sleep 1000")) == 1 })
		})
	}

	t.Run("system call filter kills lock", func(t *testing.T) {
		c.start(t, "", nil)
		const (
			run  = "systemd-run --wait --pipe --collect -p SystemCallFilter=~@resources "
			lock = " cohort lock x --data /var/lib/cohort -- true"
		)

		// The guardian does not change a priority that is high enough, so the exec helper is the first to do so.
		for _, nice := range []string{"0", "-10"} {
			m.run(t, "if "+run+"--nice="+nice+lock+" >/var/tmp/out 2>&1; then exit 1; fi; cat /var/tmp/out; grep '^cohort: lock x.*"+advice+"' /var/tmp/out")
		}
		m.run(t, run+"-p "+remedy+lock)
	})
}
