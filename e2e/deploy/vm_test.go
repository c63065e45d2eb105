//go:build vm

package deploy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

// TestVirtualMachine runs the package on a machine with its own kernel, clock and network configuration. The cases share
// one boot. Each starts a new cluster, so -run can select any of them.
func TestVirtualMachine(t *testing.T) {
	m := bootVirtualMachine(t)
	t.Run("floating address", m.testFloatingAddress)
	t.Run("late network", m.testLateNetwork)
	t.Run("memory limit", m.testMemoryLimit)
	t.Run("task limit", m.testTaskLimit)
	t.Run("cgroup helper", m.testCgroupHelper)
	t.Run("needrestart", m.testNeedrestart)
	t.Run("clock skew", m.testClockSkew)
	t.Run("quotas", m.testQuotas)
	t.Run("gateway", m.testGateway)
	t.Run("flood", m.testFlood)
	t.Run("reboot", m.testReboot)
	t.Run("power cut", m.testPowerCut)
}

const (
	// vmLegion makes the machine lord. Its lease is long enough for an emulator.
	vmLegion = "legion = jobs VALOR\nlegion-timing = jobs lease=15s\nlegion-preempt-delay = jobs 1s\n"
	vmVIP    = "legion-vip = jobs 10.77.0.100/24 eth0\n"
	hasVIP   = "ip -o address show dev eth0 | grep -F 10.77.0.100/"
	// printPIDs prints the PIDs of the node and its guardians.
	printPIDs = "echo $(systemctl show -P MainPID cohort) $(pgrep -x cohort-guardian)"
)

func (m *virtualMachine) testFloatingAddress(t *testing.T) {
	for _, tt := range []struct{ name, release string }{
		{"handover", "cohort step-down jobs --to n2"},
		{"expiry", "kill -STOP $(" + printPIDs + ")"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			// The hook delays ifup, as a DHCP server would, so that the guardian always restores its address first.
			const hook = "#!/bin/sh\n[ $IFACE = eth0 ] || exit 0\nfor i in 1 2 3 4 5; do " + hasVIP + " && break; sleep 0.5; done\n"
			s := m.start(t, vmSetup{ini: vmLegion + vmVIP, files: map[string]string{"/etc/network/if-pre-up.d/delay": hook}})
			s.awaitLord(s.node)
			s.awaitScript(hasVIP)

			m.run(t, "systemctl restart networking")
			s.awaitScript("ip -o address show dev eth0 | grep -F 10.77.0.1/")
			s.awaitHealthy()
			if first := m.run(t, "ip -4 -o address show dev eth0 primary"); !strings.Contains(first, "10.77.0.100/") {
				t.Fatalf("the floating address has not become the primary one, so its removal would show nothing:\n%s", first)
			}

			if out, err := m.try(tt.release); err != nil {
				t.Errorf("%s: %v\n%s", tt.release, err, out)
			}
			s.awaitScript("! " + hasVIP)
			network := m.run(t, "ip -4 -o address show dev eth0; ip route")
			for _, want := range []string{"inet 10.77.0.1/24", "10.77.0.0/24 dev eth0", "default via " + vmGateway} {
				if !strings.Contains(network, want) {
					t.Fatalf("the machine has lost %q with the floating address:\n%s", want, network)
				}
			}

			m.run(t, "kill -CONT $("+printPIDs+")")
			s.awaitHealthy()
		})
	}
}

// The node of a Docker host starts while only docker0 has an address.
func (m *virtualMachine) testLateNetwork(t *testing.T) {
	const joinBound = 15 * time.Second
	m.run(t, "systemctl start docker; ip address show dev docker0 | grep -F 172.17.0.1/")
	t.Cleanup(func() { m.run(t, "systemctl stop docker.socket docker containerd; ip link delete docker0") })

	startOffline := func(t *testing.T, join string) *vmScenario {
		s := m.start(t, vmSetup{files: map[string]string{"/etc/resolv.conf": "nameserver " + vmGateway + "\n"}})
		m.run(t, "systemctl stop cohort; ifdown eth0")
		m.run(t, "sed -i 's/^cluster-join = .*/cluster-join = "+join+"/' /etc/cohort/cohort.ini; systemctl start cohort")
		s.awaitStatus(s.node, "the node advertises the address of docker0", func(status api.Status) bool {
			return status.Address == "172.17.0.1:7400"
		})
		return s
	}

	wantJoin := func(s *vmScenario) {
		s.t.Helper()
		began := time.Now()
		s.awaitStatus(s.peer(), "the node joins with the address of eth0", func(status api.Status) bool {
			return slices.ContainsFunc(status.Members, func(o api.Member) bool {
				return o.Name == "vm" && o.Alive && o.Address == "10.77.0.1:7400" && o.Incarnation > 1
			})
		})
		took := time.Since(began).Round(100 * time.Millisecond)
		s.t.Logf("joined after %v", took)
		if took > joinBound {
			s.t.Errorf("the node joined after %v, want at most %v", took, joinBound)
		}
		s.awaitHealthy()
	}

	t.Run("addresses", func(t *testing.T) {
		s := startOffline(t, "10.77.0.1:7400,10.77.0.2:7400,10.77.0.3:7400")
		m.run(t, "ifup eth0")
		wantJoin(s)
	})

	t.Run("host names", func(t *testing.T) {
		s := startOffline(t, "node1.test:7400,node2.test:7400,node3.test:7400")
		m.run(t, "ifup eth0")
		time.Sleep(10 * time.Second) // the name server is later still
		m.serveDNS(t)
		wantJoin(s)
	})

	t.Run("both units", m.testLateNetworkWithGateway)
}

// startGreedyDaemon starts a cluster in which the machine's daemon is a Python program, and waits until that program
// creates /var/tmp/full. It returns the output of printPIDs from before the program began.
func (m *virtualMachine) startGreedyDaemon(t *testing.T, dropIn, ini, program string) (s *vmScenario, pids string) {
	t.Helper()
	const prelude = "#!/usr/bin/python3\nimport _thread, os, time\nwhile not os.path.exists('/var/tmp/begin'):\n    time.sleep(0.5)\n"
	s = m.start(t, vmSetup{
		ini:   vmLegion,
		vmINI: "legion-attach-daemon = jobs /usr/local/bin/greedy\n" + ini,
		files: map[string]string{"/usr/local/bin/greedy": prelude + program, "/etc/systemd/system/cohort.service.d/test.conf": dropIn},
	})
	s.awaitLord(s.node)
	s.awaitScript("pgrep -x greedy")
	pids = m.run(t, printPIDs+"; touch /var/tmp/begin")
	s.awaitScript(`test -e /var/tmp/full || test "$(` + printPIDs + `)" != "` + pids + `"`)
	return s, pids
}

func (m *virtualMachine) testMemoryLimit(t *testing.T) {
	const (
		ini = "legion-lord = jobs cmd:cat /proc/self/oom_score_adj >/var/tmp/hook\n" +
			"cron = @every 24h cat /proc/self/oom_score_adj >/var/tmp/job\n"
		program = `for _ in range(30):
    if os.fork() == 0:
        memory = b'x' * (12 << 20)
        time.sleep(1000)
    time.sleep(0.3)
open('/var/tmp/full', 'w')
time.sleep(1000)
`
	)
	s, pids := m.startGreedyDaemon(t, "[Service]\nMemoryMax=250M\n", ini, program)

	victims := regexp.MustCompile(`Killed process (\d+) \((.*?)\)`).FindAllStringSubmatch(s.journal("-o cat _TRANSPORT=kernel"), -1)
	if len(victims) == 0 {
		t.Fatal("the OOM killer has killed nothing")
	}
	for _, victim := range victims {
		if slices.Contains(strings.Fields(pids), victim[1]) {
			t.Fatalf("the OOM killer has killed %s (PID %s) instead of a worker", victim[2], victim[1])
		}
	}

	m.run(t, "pkill -n -x greedy; pkill -n -x greedy") // leaves memory for the job
	if _, err := s.node.StartCronJob(t.Context(), "cat"); err != nil {
		t.Fatal(err)
	}
	s.awaitScript("test -s /var/tmp/job")
	score := func(file string) int {
		t.Helper()
		n, err := strconv.Atoi(m.run(t, "cat "+file))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}

	node := score("/proc/$(systemctl show -P MainPID cohort)/oom_score_adj")
	guardian := score("/proc/$(pgrep -o -x cohort-guardian)/oom_score_adj")
	if guardian >= node || node >= 0 {
		t.Errorf("oom_score_adj is %d for the guardian and %d for the node, want guardian < node < 0", guardian, node)
	}
	for program, file := range map[string]string{
		"daemon": "/proc/$(pgrep -o -x greedy)/oom_score_adj", "hook": "/var/tmp/hook", "job": "/var/tmp/job",
	} {
		if got := score(file); got < 0 {
			t.Errorf("the %s has inherited the oom_score_adj %d", program, got)
		}
	}

	s.awaitHealthy()
	if now := m.run(t, printPIDs); strings.Fields(now)[0] != strings.Fields(pids)[0] {
		t.Errorf("the node has restarted: the PIDs were %s and are %s", pids, now)
	}
}

func (m *virtualMachine) testTaskLimit(t *testing.T) {
	// The program takes every task that becomes free.
	const program = `_thread.stack_size(64 << 10)
while True:
    try:
        _thread.start_new_thread(time.sleep, (1000,))
    except RuntimeError:
        open('/var/tmp/full', 'w').close()
        time.sleep(0.2)
`
	s, pids := m.startGreedyDaemon(t, "", "", program)
	t.Logf("the service has %s tasks", m.run(t, "systemctl show -P TasksCurrent cohort"))

	// The upgrade makes the node create all its threads again.
	for _, command := range []string{"systemctl reload cohort", "cohort upgrade"} {
		if out, err := m.try(command); err != nil {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	}
	s.awaitHealthy()
	if now := m.run(t, printPIDs); now != pids {
		t.Errorf("the PIDs of the node and the guardian were %s and are %s", pids, now)
	}

	// After a crash, stop-post starts while the daemon still runs.
	m.run(t, "systemctl kill --kill-who=main --signal=KILL cohort; systemctl stop cohort")
	if stopPost := m.run(t, "systemctl show -P ExecStopPost cohort"); !strings.Contains(stopPost, "code=exited ; status=0") {
		t.Errorf("stop-post has failed: %s", stopPost)
	}
	if crash := regexp.MustCompile(`.*newosproc.*`).FindString(s.journal("-o cat")); crash != "" {
		t.Errorf("a process could not create a thread: %s", crash)
	}
}

// The runners of the Nightly workflow have only cgroup v2, like this machine. Its integration tests run in a container.
func (m *virtualMachine) testCgroupHelper(t *testing.T) {
	program := filepath.Join(t.TempDir(), "cgroup.test")
	hostOutput(t, "env", "CGO_ENABLED=0", "go", "test", "-c", "-tags", "integration", "-o", program, "../../internal/testenv/cgroup")
	content, err := os.ReadFile(program)
	if err != nil {
		t.Fatal(err)
	}
	m.write(t, "/usr/local/bin/cgroup.test", string(content))

	workflow, err := os.ReadFile("../../.github/workflows/nightly.yml")
	if err != nil {
		t.Fatal(err)
	}
	options := regexp.MustCompile(`(?m)^ +options: (.*)`).FindSubmatch(workflow)
	if options == nil {
		t.Fatal("the Nightly workflow has no options for its container")
	}

	m.run(t, "chmod +x /usr/local/bin/cgroup.test; test $(stat -f -c %T /sys/fs/cgroup) = cgroup2fs; systemctl start docker")
	t.Cleanup(func() { m.run(t, "systemctl stop docker.socket docker containerd; ip link delete docker0") })

	// The image has only the links into /usr.
	m.run(t, "tar -c -C / bin lib lib64 | docker import - links")
	t.Log(m.run(t, "docker run --rm --network none --volume /usr:/usr:ro --env CI=true "+string(options[1])+" links cgroup.test -test.v"))
}

func (m *virtualMachine) testNeedrestart(t *testing.T) {
	const exemption = "/etc/needrestart/conf.d/scheduler.conf"
	files := map[string]string{"/usr/local/bin/scheduler": "#!/bin/sh\nexec sleep 1000\n", exemption: guideFile(t, exemption)}

	// The package exempts the first lock unit, and the guide's file the second. The third shows that needrestart has acted.
	// A unit also restarts when it loses its lock, so the leases outlast the installation, which can starve an emulated node.
	locks := []string{"cohort-report", "scheduler", "not-exempt"}
	for _, name := range locks {
		unit := guideFile(t, "/etc/systemd/system/scheduler.service")
		files["/etc/systemd/system/"+name+".service"] = strings.Replace(unit, "lock scheduler", "lock --lease 2m "+name, 1)
	}

	s := m.start(t, vmSetup{ini: "lock-max-lease = 2m\n", files: files})
	m.run(t, "systemctl start "+strings.Join(locks, " "))
	s.awaitScript("test $(pgrep -c -u app -x sleep) = 3")
	invocation := func(unit string) string { return m.run(t, "systemctl show -P InvocationID "+unit) }
	before := map[string]string{"cohort": invocation("cohort")}
	for _, unit := range locks {
		before[unit] = invocation(unit)
	}

	out := m.run(t, "DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=a apt-get install -y --reinstall /root/cohort.deb")
	for unit, id := range before {
		restarted := invocation(unit) != id
		if want := unit == "not-exempt"; restarted != want {
			t.Errorf("%s has restarted: %t, want %t", unit, restarted, want)
		}
	}
	if t.Failed() {
		t.Logf("apt-get printed:\n%s", out)
	}
	s.awaitHealthy()
}

func (m *virtualMachine) testClockSkew(t *testing.T) {
	s := m.start(t, vmSetup{ini: vmLegion})
	s.awaitLord(s.node)
	skewed := func(status api.Status) []api.Problem {
		return slices.DeleteFunc(slices.Clone(status.Health.Problems), func(p api.Problem) bool { return p.Kind != "clock-skew" })
	}

	m.setClock(t, -(3*time.Hour + 30*time.Second))
	for _, node := range []*api.Client{s.peer(), s.node} {
		problems := skewed(s.awaitStatus(node, "status reports clock-skew", func(status api.Status) bool { return len(skewed(status)) > 0 }))
		p := problems[0]
		if len(problems) != 1 || p.Node != "vm" || !regexp.MustCompile(`3h.* behind`).MatchString(p.Cause) || !strings.Contains(p.Remedy, "NTP") {
			t.Errorf("status reports %+v, want only that vm is 3 hours behind, with the remedy", problems)
		}
	}

	m.setClock(t, 0)
	s.awaitStatus(s.peer(), "the problem ends", func(status api.Status) bool { return len(skewed(status)) == 0 })
}

func (m *virtualMachine) testQuotas(t *testing.T) {
	const day = 24 * time.Hour
	if left := day - time.Since(time.Now().Truncate(day)); left < 3*time.Minute {
		time.Sleep(left + 10*time.Second) // the real day must not end during the case
	}
	s := m.start(t, vmSetup{ini: "limit = name=day,key=${HTTP_X_KEY},rate=5/day,tz=UTC\nlimit = name=month,key=${HTTP_X_KEY},rate=5/month,tz=UTC\n"})

	// check sends requests, and returns how many were allowed and the last decision.
	check := func(t *testing.T, node *api.Client, limit string, requests int) (allowed int, last api.LimitDecision) {
		t.Helper()
		for range requests {
			var err error
			last, err = node.CheckLimit(t.Context(), limit, api.LimitCheckRequest{Key: "customer"})
			if err != nil || last.Fallback {
				t.Fatalf("the cluster did not decide: %+v, %v", last, err)
			}
			if last.Allowed {
				allowed++
			}
		}
		return allowed, last
	}

	now := time.Now().UTC()
	for _, tt := range []struct {
		limit string
		step  time.Duration
		end   time.Time
	}{
		{"day", day, now.Truncate(day).Add(day)},
		{"month", 31 * day, time.Date(now.Year(), now.Month()+1, 1, 0, 0, 0, 0, time.UTC)},
	} {
		t.Run(tt.limit, func(t *testing.T) {
			before, _ := check(t, s.peer(), tt.limit, 3)
			m.setClock(t, tt.step)
			during, _ := check(t, s.node, tt.limit, 3)
			time.Sleep(3 * time.Second) // the nodes exchange their clocks meanwhile
			later, _ := check(t, s.node, tt.limit, 3)
			m.setClock(t, 0)
			after, last := check(t, s.peer(), tt.limit, 6)

			if got, want := []int{before, during, later, after}, []int{3, 2, 0, 0}; !slices.Equal(got, want) {
				t.Errorf("%v requests were allowed before, twice during and after the step, want %v", got, want)
			}
			if left := time.Until(tt.end); (last.RetryAfter - left).Abs() > time.Minute {
				t.Errorf("the key is refused for %v, but the %s ends in %v", last.RetryAfter, tt.limit, left)
			}
		})
	}
}

const vmCache = "cache2 = name=default,items=100\n"

// awaitCounter returns the number that a node reads from the cache.
func (s *vmScenario) awaitCounter(node *api.Client) int64 {
	s.t.Helper()
	var response api.CacheResponse
	s.await("the cache responds", func() bool {
		var err error
		response, err = node.Cache(s.t.Context(), api.CacheRequest{Verb: "get", Key: "counter"})
		return err == nil
	})
	if response.Number == nil {
		s.t.Fatal("the counter is lost")
	}
	return *response.Number
}

func (m *virtualMachine) testReboot(t *testing.T) {
	s := m.start(t, vmSetup{
		ini:   vmLegion + vmVIP + vmCache,
		vmINI: "legion-attach-daemon = jobs sleep 1000\nlegion-unlord = jobs cmd:echo $COHORT_EPOCH >>/var/tmp/unlord\n",
	})
	epoch := s.awaitLord(s.node)
	s.awaitScript("pgrep -u cohort -x sleep")
	if _, err := s.peer().Cache(t.Context(), api.CacheRequest{Verb: "inc", Key: "counter"}); err != nil {
		t.Fatal(err)
	}

	m.reboot(t, func() {
		status := s.awaitStatus(s.peer(), "a plain node is lord", func(status api.Status) bool {
			l := status.Legions[0]
			return l.Epoch > epoch && l.Phase == "held" && l.Lord != "vm"
		})
		t.Logf("%s is lord in epoch %d", status.Legions[0].Lord, status.Legions[0].Epoch)
	})

	if epochs := m.run(t, "cat /var/tmp/unlord"); !slices.Contains(strings.Fields(epochs), fmt.Sprint(epoch)) {
		t.Errorf("the unlord hook ran for the epochs %q, but not for %d at the shutdown", epochs, epoch)
	}
	if now := s.awaitLord(s.node); now < epoch+2 {
		t.Errorf("the machine is lord again in epoch %d, want at least %d", now, epoch+2)
	}
	s.awaitScript("pgrep -u cohort -x sleep; " + hasVIP)
	s.awaitHealthy()
	if got := s.awaitCounter(s.node); got != 1 {
		t.Errorf("the counter is %d, want 1", got)
	}
}

// n3 is down during the writes, and n2 afterwards. The cluster can then recover the writes only from the machine's disk.
func (m *virtualMachine) testPowerCut(t *testing.T) {
	s := m.start(t, vmSetup{ini: vmLegion + vmCache})
	epoch := s.awaitLord(s.node)
	n2, n3 := s.plain[0], s.plain[1]
	n3.Kill()

	var sent, acknowledged atomic.Int64
	var writers sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer writers.Wait()
	defer stop()
	for range 4 {
		writers.Go(func() {
			for ctx.Err() == nil {
				sent.Add(1)
				if _, err := s.peer().Cache(ctx, api.CacheRequest{Verb: "inc", Key: "counter"}); err == nil {
					acknowledged.Add(1)
				}
			}
		})
	}

	s.await("500 writes are acknowledged", func() bool { return acknowledged.Load() >= 500 })
	m.cutPower()
	stop()
	writers.Wait()
	n2.Kill()

	m.powerOn(t)
	n3.Start()
	got := s.awaitCounter(s.node)
	t.Logf("the counter is %d after %d acknowledged writes", got, acknowledged.Load())
	if got < acknowledged.Load() || got > sent.Load() {
		t.Errorf("the counter is %d, want %d to %d", got, acknowledged.Load(), sent.Load())
	}

	n2.Start()
	if now := s.awaitLord(s.node); now <= epoch {
		t.Errorf("the machine is lord in epoch %d, as it was in %d before the power cut", now, epoch)
	}
	s.awaitHealthy()
}
