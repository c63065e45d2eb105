//go:build compose

package deploy

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/safety"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

// systemdCluster is machines that run systemd as PID 1. A machine is a set of
// namespaces on an overlay of a cached Debian system.
type systemdCluster struct {
	machines []*systemdMachine
	network  *vnet.Network
	initial  string // the configuration that cohort init wrote
}

type systemdMachine struct {
	name  string
	index int
	pid   int    // of its systemd, on the host
	data  string // path of its node's data directory on the host
}

// bootSystemdMachines boots a machine for each name, and returns the path of the .deb package.
func bootSystemdMachines(t *testing.T, names ...string) (c *systemdCluster, deb string) {
	root := hostOutput(t, "sh", "testdata/systemd/root.sh")
	deb = packageUnderTest(t)
	c = &systemdCluster{network: vnet.New(t, len(names))}
	for i, port := range c.network.Ports {
		m := &systemdMachine{name: names[i], index: i}
		m.boot(t, root, port)
		c.machines = append(c.machines, m)
	}
	return c, deb
}

// bootSystemdCluster boots three machines, installs the package and runs cohort init. It starts no node.
func bootSystemdCluster(t *testing.T) *systemdCluster {
	c, deb := bootSystemdMachines(t, "node1", "node2", "node3")
	var addresses []string
	for i, m := range c.machines {
		hostOutput(t, "cp", deb, m.path("/root/cohort.deb"))
		hostOutput(t, "install", harness.Beatd, m.path("/usr/local/bin/beatd"))
		addresses = append(addresses, c.network.Ports[i].Addr.String())
	}

	c.runAll(t, "dpkg -i /root/cohort.deb && useradd --system app")
	first := c.machines[0]
	first.run(t, "cohort init --nodes "+strings.Join(addresses, ",")+" && tar -cf /root/etc.tar -C /etc/cohort .")
	for _, m := range c.machines[1:] {
		hostOutput(t, "cp", first.path("/root/etc.tar"), m.path("/root/etc.tar"))
		m.run(t, "tar -xf /root/etc.tar -C /etc/cohort")
	}

	c.initial = withNodeUser(t, first.run(t, "cat /etc/cohort/cohort.ini")) + "\n"
	return c
}

// boot starts systemd and waits until it is ready. The machine is killed when the test ends, or when its process does.
func (m *systemdMachine) boot(t *testing.T, root string, port *vnet.Port) {
	hierarchy, _, _ := strings.Cut(hostOutput(t, "findmnt", "-n", "-o", "TARGET", "-t", "cgroup2"), "\n")
	cgroup, err := os.MkdirTemp(hierarchy, "cohort-e2e-")
	if err == nil {
		err = os.Chmod(cgroup, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		harness.WaitUntil(t, "the cgroup of "+m.name+" is removed", func() bool {
			return exec.Command("find", cgroup, "-type", "d", "-delete").Run() == nil
		})
	})

	cgroupDir, err := os.Open(cgroup)
	if err != nil {
		t.Fatal(err)
	}
	defer cgroupDir.Close()

	dir := harness.MemoryDir(t)
	var console harness.LogBuffer
	cmd := exec.Command("sh", "testdata/systemd/boot.sh", root, dir, m.name)
	cmd.Stdout, cmd.Stderr = &console, &console
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWCGROUP | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC,
		UseCgroupFD: true, CgroupFD: int(cgroupDir.Fd()), Setsid: true, Pdeathsig: syscall.SIGKILL,
	}

	started, exited := make(chan error), make(chan error, 1)
	go func() {
		exited <- port.Inside(func() error { // Pdeathsig follows this thread, so it must outlive the machine
			started <- cmd.Start()
			return cmd.Wait()
		})
		close(exited)
	}()

	select {
	case err = <-started:
	case err = <-exited:
	}
	if err != nil {
		t.Fatalf("boot %s: %v", m.name, err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // fails if the boot has failed
		<-exited
	})

	m.pid, m.data = cmd.Process.Pid, filepath.Join(dir, m.name)
	harness.WaitUntil(t, m.name+" boots", func() bool {
		if len(exited) > 0 {
			t.Fatalf("boot %s: %v\n%s", m.name, <-exited, &console)
		}
		_, err := os.Stat(m.path("/run/systemd/private"))
		return err == nil && m.hostname() == m.name // before pivot_root, the path leads to the host
	})

	m.run(t, "systemctl is-system-running --wait || { systemctl --failed; exit 1; }")
	if err := os.Symlink(m.path("/var/lib/cohort"), m.data); err != nil {
		t.Fatal(err)
	}
}

// path returns the path on the host of a file of the machine.
func (m *systemdMachine) path(name string) string { return fmt.Sprintf("/proc/%d/root%s", m.pid, name) }

func (m *systemdMachine) hostname() string { return hostnameOf(m.pid) }

// hostnameOf returns the name of the machine on which a process runs, or "" if it has exited.
func hostnameOf(pid int) string {
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/root/etc/hostname", pid))
	return strings.TrimSpace(string(name))
}

// try runs a shell script as root on the machine, and returns its output.
func (m *systemdMachine) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "nsenter", "-t", strconv.Itoa(m.pid), "-a", "sh", "-ec", script)
	cmd.Env, cmd.WaitDelay = []string{"PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}, time.Second
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// run is like try, but the script must succeed.
func (m *systemdMachine) run(t *testing.T, script string) string {
	t.Helper()
	out, err := m.try(script)
	if err != nil {
		t.Fatalf("%s# %s\n%v\n%s", m.name, script, err, out)
	}
	return out
}

// runAll runs a script on all machines at once.
func (c *systemdCluster) runAll(t *testing.T, script string) {
	t.Helper()
	errs := make([]error, len(c.machines))
	var wg sync.WaitGroup
	for i, m := range c.machines {
		wg.Go(func() {
			if out, err := m.try(script); err != nil {
				errs[i] = fmt.Errorf("%s# %s\n%w\n%s", m.name, script, err, out)
			}
		})
	}

	wg.Wait()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func (m *systemdMachine) status() (api.Status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return api.NewClient(m.data).Status(ctx)
}

// processes returns the PID and name of each process of a service, one per line.
func (m *systemdMachine) processes(t *testing.T, unit string) string {
	t.Helper()
	return m.run(t, "ps -e -o pid=,comm=,cgroup:200= | grep -F /"+unit+".service | awk '{print $1, $2}'")
}

// systemdScenario is a new cohort cluster on the machines of a systemdCluster, observed by a safety.Checker.
type systemdScenario struct {
	*systemdCluster
	t       *testing.T
	checker *safety.Checker
}

// start installs files on every machine, and starts the nodes with empty data directories. ini is added to their
// configuration. In both, BOARD stands for the path of the heartbeat board. When the test ends, it fails if two epochs
// overlapped, and the machines are reset.
func (c *systemdCluster) start(t *testing.T, ini string, files map[string]string) *systemdScenario {
	t.Helper()
	s := &systemdScenario{c, t, safety.NewChecker(t, c.machines[0].data, c.machines[1].data, c.machines[2].data)}
	if err := os.Chmod(s.checker.Path, 0o666); err != nil {
		t.Fatal(err)
	}

	began := time.Now()
	t.Cleanup(func() {
		report := s.checker.Report()
		for _, violation := range append(report.Violations, report.PausedViolations...) {
			t.Error(violation)
		}

		if t.Failed() {
			for _, m := range c.machines {
				journal, _ := m.try(fmt.Sprintf("journalctl -o short-precise -n 60 --since @%d", began.Unix()))
				t.Logf("journal of %s:\n%s", m.name, journal)
			}
		}

		c.network.SetFault(vnet.LinkFault{}, []int{0, 1, 2}, []int{0, 1, 2})
		reset := `for unit in cohort scheduler app; do
			systemctl stop --no-block $unit || true
			while systemctl show -P ActiveState $unit | grep -qvx 'inactive\|failed'; do systemctl kill -s KILL $unit || true; sleep 0.1; done
		done
		pkill -KILL -x 'beatd|exe|sleep' || true
		systemctl reset-failed
		find /var/lib/cohort /var/tmp -mindepth 1 -delete`

		for path := range files {
			reset += "\nrm " + path
		}
		c.runAll(t, reset)
	})

	initial := c.initial
	if _, isRoot := files[rootDropIn]; isRoot { // programs keep the node's user
		initial = strings.Replace(initial, "\ndaemons-uid = cohort\n", "\ndaemons-uid = root\n", 1)
	}

	board := strings.NewReplacer("BOARD", "/host/shm/"+filepath.Base(s.checker.Path))
	for _, m := range c.machines {
		harness.WriteFile(t, m.path("/etc/cohort/cohort.ini"), initial+board.Replace(ini)) // keeps the owner and mode
		for path, text := range files {
			mode := os.FileMode(0o644)
			if strings.HasPrefix(text, "#!") {
				mode = 0o755
			}
			m.run(t, "mkdir -p "+filepath.Dir(path))
			if err := os.WriteFile(m.path(path), []byte(board.Replace(text)), mode); err != nil {
				t.Fatal(err)
			}
		}
	}

	c.runAll(t, "systemctl daemon-reload && systemctl start cohort")
	s.awaitHealthy()
	return s
}

func (s *systemdScenario) awaitHealthy() {
	s.t.Helper()
	for _, m := range s.machines {
		harness.WaitUntil(s.t, m.name+" reports a healthy cluster", func() bool {
			time.Sleep(50 * time.Millisecond)
			status, err := m.status()
			return err == nil && status.Health.State == api.Healthy && status.Health.FailureTolerance == 1
		})
	}
}

// awaitCopy waits until an epoch after the given one writes heartbeats of all the given kinds. It returns that epoch
// and its machine.
func (s *systemdScenario) awaitCopy(after uint64, kinds ...string) (epoch uint64, on *systemdMachine) {
	s.t.Helper()
	harness.WaitUntil(s.t, fmt.Sprintf("%q run in an epoch after %d", kinds, after), func() bool {
		epoch, _ = s.checker.NewestEpoch()
		active := s.checker.ActiveByKind(epoch)
		for _, kind := range kinds {
			if active[kind] == 0 {
				return false
			}
		}

		for _, p := range s.checker.Survivors() {
			for _, m := range s.machines {
				if p.Epoch == epoch && hostnameOf(p.PID) == m.name {
					on = m
					return epoch > after
				}
			}
		}
		return false
	})
	return epoch, on
}

// failover injects a fault on the machine that runs the current copy, and checks that the next copy starts within the
// bound. It returns that machine, and the time until the next copy started.
func (s *systemdScenario) failover(bound safety.TimeBound, kinds []string, fault func(*systemdMachine)) (*systemdMachine, time.Duration) {
	s.t.Helper()
	epoch, victim := s.awaitCopy(0, kinds...)
	began := heartbeat.Now()
	fault(victim)
	_, next := s.awaitCopy(epoch, kinds...)
	_, started := s.checker.NewestEpoch()
	took := started - began
	s.t.Logf("%s to %s in %v, after a gap of %v", victim.name, next.name, took.Round(time.Millisecond), (started - s.checker.LastHeartbeat(epoch, started)).Round(time.Millisecond))
	if limit := bound.During(began, started); took > limit {
		s.t.Errorf("the next copy started after %v, want at most %v", took, limit)
	}
	return victim, took
}

// script returns a fault that runs a script on the machine.
func (s *systemdScenario) script(script string) func(*systemdMachine) {
	return func(m *systemdMachine) { m.run(s.t, script) }
}

// partition disconnects a machine from the other two.
func (s *systemdScenario) partition(m *systemdMachine) {
	others := []int{(m.index + 1) % 3, (m.index + 2) % 3}
	s.network.SetFault(vnet.DropAll, []int{m.index}, others)
	s.network.SetFault(vnet.DropAll, others, []int{m.index})
}
