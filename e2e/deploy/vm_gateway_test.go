//go:build vm

package deploy

import (
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

const (
	gatewayData = "/var/lib/cohort-gateway"
	gatewayPID  = "$(systemctl show -P MainPID cohort-gateway)"
	// gatewayLimit is the content of limits.ini. No request expires during the case.
	gatewayLimit = "limit = name=web,key=${HTTP_X_KEY},rate=3/1h\n"

	// gatewayUpstream is the lord's daemon. It is larger than the gateway, so that the OOM killer would take it first if
	// their scores were equal.
	gatewayUpstream = `#!/usr/bin/python3
import socket
memory = b'x' * (120 << 20)
server = socket.create_server(('127.0.0.1', 8000))
while True:
    with server.accept()[0] as conn:
        if conn.recv(65536):
            conn.sendall(b'HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n')
`
)

// gatewayLegion has a lease that outlasts the start of a second node, which can starve an emulated one.
var gatewayLegion = strings.Replace(vmLegion, "lease=15s", "lease=60s", 1)

// gatewayScenario is a vmScenario whose machine also runs cohort-gateway.service.
type gatewayScenario struct {
	*vmScenario
	gateway *api.Client
	epoch   uint64 // in which the machine's voter is lord
	pids    string // of that voter, its guardian and its daemon
	keys    int    // number of limit keys that have been used
}

const printLordPIDs = printPIDs + " $(pgrep -x upstream)"

func (m *virtualMachine) testGateway(t *testing.T) {
	if state, _ := m.try("systemctl is-enabled cohort-gateway"); state != "disabled" { // it fails for a disabled unit
		t.Fatalf("after the installation, the gateway's unit is %q, want disabled", state)
	}

	const lockLease = "lock-max-lease = 1m\n"
	ini := strings.ReplaceAll(guideFile(t, "/etc/cohort/gateway.ini"), "10.0.0.", "10.77.0.")
	s := &gatewayScenario{gateway: m.client(gatewayData)}
	s.vmScenario = m.start(t, vmSetup{
		ini:   gatewayLegion + lockLease,
		vmINI: "legion-attach-daemon = jobs /usr/local/bin/upstream\ninclude = %dlimits.ini\n",
		files: map[string]string{
			"/usr/local/bin/upstream": gatewayUpstream,
			"/etc/cohort/limits.ini":  "[cohort]\n" + gatewayLimit,
			"/etc/cohort/gateway.ini": ini + lockLease + "app-socket = /run/cohort-gateway/app.sock\n",
		},
	})
	t.Cleanup(s.removeGateway)
	s.recordLord()

	m.run(t, "systemctl enable --now cohort-gateway")
	s.wantWorkingGateway("its start")
	s.checkFileAccess()
	s.checkProcess()

	lock := "cd /; COHORT_APP_SOCKET=/run/cohort-gateway/app.sock runuser -u app -g cohort-apps -- cohort lock --lease 1m test -- echo held"
	if out := m.run(t, lock); !strings.Contains(out, "held") {
		t.Errorf("cohort lock through the gateway printed %q", out)
	}

	pid := m.run(t, "echo "+gatewayPID)
	m.run(t, "systemctl reload cohort-gateway; dpkg -i /root/cohort.deb; cohort upgrade --data "+gatewayData)
	s.wantWorkingGateway("an upgrade")
	s.checkProcess()
	if now := m.run(t, "echo "+gatewayPID); now != pid {
		t.Errorf("the gateway's PID was %s before the upgrade, and is %s", pid, now)
	}

	s.killGateway("kill -KILL " + gatewayPID)
	s.wantWorkingGateway("SIGKILL")

	// This runs the OOM killer once, for the whole machine.
	victim := s.killGateway("echo f >/proc/sysrq-trigger")
	if log := s.journal("-o cat _TRANSPORT=kernel"); !strings.Contains(log, "Killed process "+victim+" ") {
		t.Errorf("the OOM killer has not killed the gateway, PID %s:\n%s", victim, log)
	}
	s.wantWorkingGateway("an OOM kill")

	s.checkMemoryBound()
	s.wantWorkingGateway("a flood")
	if unexpected := regexp.MustCompile(`.*(readable by|permission denied|not permitted|Failed with result 'exit-code').*`).
		FindString(s.journal("-o cat -u cohort-gateway")); unexpected != "" {
		t.Errorf("the gateway's unit has logged: %s", unexpected)
	}

	m.reboot(t, func() {})
	s.recordLord()
	s.wantWorkingGateway("a reboot")
	shutdown := m.run(t, "journalctl -q -b -1 -o cat _PID=1")
	gatewayStopped := strings.LastIndex(shutdown, "Stopped cohort-gateway.service")
	voterStopping := strings.LastIndex(shutdown, "Stopping cohort.service")
	if gatewayStopped < 0 || voterStopping < gatewayStopped {
		t.Errorf("the gateway did not stop before the voter:\n%s", shutdown)
	}

	s.checkDefaultNode()
}

// startWithGatewayFiles is like start, but uses the files of cohort init --gateway. It does not start the gateway.
func (m *virtualMachine) startWithGatewayFiles(t *testing.T, setup vmSetup) *gatewayScenario {
	t.Helper()
	t.Cleanup(func() { m.initCluster(t, "") })
	m.initCluster(t, "--gateway")

	s := &gatewayScenario{vmScenario: m.start(t, setup), gateway: m.client(gatewayData)}
	t.Cleanup(s.removeGateway)
	return s
}

// removeGateway stops the gateway's unit, and deletes its drop-ins and its data.
func (s *gatewayScenario) removeGateway() {
	s.run(s.t, "systemctl disable --now cohort-gateway; systemctl revert cohort-gateway; find "+gatewayData+" -mindepth 1 -delete")
}

// A voter and its gateway start while only docker0 has an address. The caller has started Docker.
func (m *virtualMachine) testLateNetworkWithGateway(t *testing.T) {
	const joinBound = 10 * time.Second
	s := m.startWithGatewayFiles(t, vmSetup{})
	bothAt := func(ip string) func(api.Status) bool {
		return func(status api.Status) bool {
			alive := map[string]string{}
			for _, member := range status.Members {
				if member.Alive {
					alive[member.Name] = member.Address
				}
			}
			return alive["vm"] == ip+":7400" && alive["vm-gateway"] == ip+":7402"
		}
	}

	// /etc/hosts maps the machine's name to loopback, so the two nodes always meet before eth0 has an address.
	m.run(t, "sed -i 's/10.77.0.1:7400/vm:7400/' /etc/cohort/gateway.ini")
	m.run(t, "systemctl stop cohort; ifdown eth0; systemctl start --no-block cohort cohort-gateway")
	s.awaitStatus(s.node, "both nodes advertise the address of docker0", bothAt("172.17.0.1"))
	s.awaitStatus(s.gateway, "the gateway has started", bothAt("172.17.0.1"))

	m.run(t, "ifup eth0")
	began := time.Now()
	s.awaitStatus(s.peer(), "both nodes join with the address of eth0", bothAt("10.77.0.1"))
	took := time.Since(began).Round(100 * time.Millisecond)
	t.Logf("joined after %v", took)
	if took > joinBound {
		t.Errorf("the nodes joined after %v, want at most %v", took, joinBound)
	}

	s.awaitHealthy()
	s.awaitScript("curl -fs http://10.77.0.1/ping")
}

// A flood gets the gateway killed, and the daemon of the voter beside it keeps running.
func (m *virtualMachine) testFlood(t *testing.T) {
	s := m.startWithGatewayFiles(t, vmSetup{
		ini:   gatewayLegion,
		vmINI: "legion-attach-daemon = jobs /usr/local/bin/upstream\n",
		files: map[string]string{"/usr/local/bin/upstream": gatewayUpstream, "/etc/cohort/limits.ini": "[cohort]\n" + gatewayLimit},
	})
	s.recordLord()
	m.run(t, "systemctl enable --now cohort-gateway")
	s.wantWorkingGateway("its start")
	s.checkFileAccess()

	// The gateway has derived its bounds from the unit's limit at its start. Under a lower limit, its defense is always too late.
	pid := m.run(t, "echo "+gatewayPID)
	m.run(t, "echo 64M >/sys/fs/cgroup/system.slice/cohort-gateway.service/memory.max") // lasts until the unit restarts
	if now := m.run(t, "echo "+gatewayPID); now != pid {
		t.Fatalf("the gateway has exited before the flood: its PID was %s and is %s", pid, now)
	}

	flood := &requestFlood{from: s.bridge}
	defer flood.close()
	s.await("the flood gets the gateway killed", func() bool {
		if err := flood.grow(); err != nil {
			t.Logf("flood: %v", err) // expected once the gateway is dead
		}
		return m.run(t, "echo "+gatewayPID) != pid
	})
	t.Logf("the gateway was killed after %d connections", len(flood.conns))
	flood.close()

	s.await("the kernel reports that the gateway exceeded its memory limit", func() bool {
		return strings.Contains(s.journal("-o cat _TRANSPORT=kernel"), "Memory cgroup out of memory: Killed process "+pid+" ")
	})
	s.wantWorkingGateway("a fatal flood")
	s.awaitHealthy()
}

// requestFlood holds connections to the gateway, each with a large unfinished request.
type requestFlood struct {
	from  *vnet.Host
	conns []net.Conn
}

// grow adds 200 connections.
func (f *requestFlood) grow() error {
	unfinished := []byte("GET / HTTP/1.1\r\nHost: a\r\nCookie: " + strings.Repeat("x", 60_000))
	return f.from.Inside(func() error {
		for range 200 {
			conn, err := net.DialTimeout("tcp", "10.77.0.1:80", 10*time.Second)
			if err != nil {
				return err
			}
			f.conns = append(f.conns, conn)
			conn.SetWriteDeadline(time.Now().Add(time.Second))
			conn.Write(unfinished) // the gateway may close the connection
		}
		return nil
	})
}

func (f *requestFlood) close() {
	for _, conn := range f.conns {
		conn.Close()
	}
	f.conns = nil
}

// recordLord waits until the machine's voter runs the daemon, and records the epoch and the processes.
func (s *gatewayScenario) recordLord() {
	s.t.Helper()
	s.epoch = s.awaitLord(s.node)
	s.awaitScript("curl -fs http://127.0.0.1:8000/")
	s.pids = s.run(s.t, printLordPIDs)
}

// wantWorkingGateway checks that the gateway is a client that enforces the limit, and that the lord is undisturbed.
func (s *gatewayScenario) wantWorkingGateway(after string) {
	s.t.Helper()
	s.awaitStatus(s.peer(), "the gateway is a client after "+after, func(status api.Status) bool {
		return slices.ContainsFunc(status.Members, func(m api.Member) bool {
			return m.Name == "vm-gateway" && m.Alive && m.Role == "client" && m.Address == "10.77.0.1:7402"
		})
	})
	s.await("the cluster decides for the gateway after "+after, func() bool {
		decision, err := s.gateway.CheckLimit(s.t.Context(), "web", api.LimitCheckRequest{Key: "probe"})
		return err == nil && !decision.Fallback
	})

	// On a starved machine a decision can time out, which gives 503. The requests are then repeated with a new key.
	var codes string
	s.await("the gateway decides four requests after "+after, func() bool {
		s.keys++
		request := fmt.Sprintf("curl -s -o /dev/null -w '%%{http_code} ' -H 'X-Key: %d' http://10.77.0.1/", s.keys)
		codes = s.run(s.t, "for i in 1 2 3 4; do "+request+"; done")
		return !strings.Contains(codes, "503")
	})
	if want := "200 200 200 429"; codes != want {
		s.t.Errorf("after %s, the gateway responds with %s, want %s", after, codes, want)
	}

	epoch := s.awaitLord(s.node)
	pids := s.run(s.t, printLordPIDs)
	s.t.Logf("after %s, the lord has epoch %d and the PIDs %s", after, epoch, pids)
	if epoch != s.epoch || pids != s.pids {
		s.t.Fatalf("after %s, the lord has epoch %d and the PIDs %s, want %d and %s", after, epoch, pids, s.epoch, s.pids)
	}
}

// killGateway runs script, waits until systemd has restarted the gateway, and returns the PID of the old process.
func (s *gatewayScenario) killGateway(script string) string {
	s.t.Helper()
	pid := s.run(s.t, "echo "+gatewayPID+"; "+script)
	s.awaitScript("test " + gatewayPID + " != " + pid + "; systemctl is-active cohort-gateway")
	return pid
}

// checkFileAccess checks what the gateway's user can read.
func (s *gatewayScenario) checkFileAccess() {
	s.t.Helper()
	const asGateway = "setpriv --reuid cohort-gateway --regid cohort-gateway --init-groups "
	const listReadable = `sh -c 'for file in /etc/cohort/* /var/lib/cohort /run/cohort/app.sock; do ! test -r $file || echo $file; done'`
	const want = "/etc/cohort/gateway.ini /etc/cohort/key.pem /etc/cohort/limits.ini /etc/cohort/secret"

	s.run(s.t, "install -m 640 -g cohort-gateway /dev/null /etc/cohort/key.pem")
	defer s.run(s.t, "rm /etc/cohort/key.pem")
	if got := s.run(s.t, "echo $("+asGateway+listReadable+")"); got != want {
		s.t.Errorf("the gateway's user can read %s, want %s", got, want)
	}
	if out, err := s.try(asGateway + "cohort status --data /var/lib/cohort"); err == nil {
		s.t.Errorf("the gateway's user can use the voter's admin socket:\n%s", out)
	}
	if _, err := s.try("runuser -u app -- test -x /etc/cohort"); err == nil {
		s.t.Error("another user can enter /etc/cohort")
	}

	s.run(s.t, "chmod 644 /etc/cohort/admin-token")
	defer s.run(s.t, "chmod 600 /etc/cohort/admin-token")
	if got := s.run(s.t, "echo $(nsenter --mount --target "+gatewayPID+" "+asGateway+listReadable+")"); got != want {
		s.t.Errorf("while the admin token has the wrong mode, the gateway's unit can read %s, want %s", got, want)
	}
}

// checkProcess checks the privileges and resources that the kernel reports for the gateway.
func (s *gatewayScenario) checkProcess() {
	s.t.Helper()
	const (
		cgroups         = "/sys/fs/cgroup/system.slice/"
		onlyBindService = "0000000000000400"
	)
	for _, c := range []struct{ script, want string }{
		{"ps -o user:20= -p " + gatewayPID, "cohort-gateway"},
		{"grep -E '^Cap(Prm|Eff|Bnd)' /proc/" + gatewayPID + "/status | cut -f 2 | sort -u", onlyBindService},
		{"cat /proc/" + gatewayPID + "/oom_score_adj", "1000"},
		{"cat /proc/$(pgrep -x upstream)/oom_score_adj", "0"},
		{"cat " + cgroups + "cohort-gateway.service/cpu.weight", "50"},
		{"cat " + cgroups + "cohort.service/cpu.weight", "100"},
		{"awk -v max=$(cat " + cgroups + `cohort-gateway.service/memory.max) '/^MemTotal/ { printf "%.2f", max / 1024 / $2 }' /proc/meminfo`, "0.50"},
	} {
		if got := s.run(s.t, c.script); got != c.want {
			s.t.Errorf("%s printed %q, want %q", c.script, got, c.want)
		}
	}
}

// checkMemoryBound checks that the gateway defends itself at its MemoryMax. It lowers that, to keep the flood short.
// The flood waits until the gateway has read each batch. The kernel's socket buffers count toward MemoryMax too, and the node
// does not bound them.
func (s *gatewayScenario) checkMemoryBound() {
	s.t.Helper()
	const memoryMax = 160 << 20
	s.run(s.t, "systemctl set-property --runtime cohort-gateway MemoryMax="+strconv.Itoa(memoryMax)+"; systemctl restart cohort-gateway")

	flood := &requestFlood{from: s.bridge}
	defer flood.close()

	limit := regexp.MustCompile(`memory is scarce.* limit_bytes=(\d+)`)
	var match []string
	s.await("the gateway finds its memory scarce", func() bool {
		if err := flood.grow(); err != nil {
			s.t.Fatalf("flood: %v", err)
		}
		s.awaitScript(`awk '$1 == "sock" { exit $2 > 4000000 }' /sys/fs/cgroup/system.slice/cohort-gateway.service/memory.stat`)

		match = limit.FindStringSubmatch(s.journal("-o cat -u cohort-gateway"))
		return match != nil
	})
	if match[1] != strconv.Itoa(memoryMax) {
		s.t.Errorf("the gateway's memory limit is %s bytes, want %d", match[1], memoryMax)
	}
}

// checkDefaultNode checks which node a command without --data uses. It removes the machine's voter.
func (s *gatewayScenario) checkDefaultNode() {
	s.t.Helper()
	const printNode = `cohort status --json 2>/dev/null | grep -o '"node": *"[^"]*"' | head -n 1 | cut -d '"' -f 4`
	if got := s.run(s.t, printNode); got != "vm" {
		s.t.Errorf("beside a voter, status uses the node %q, want vm", got)
	}

	s.run(s.t, "systemctl stop cohort")
	if out, err := s.try("cohort members"); err == nil || !strings.Contains(out, "/var/lib/cohort:") {
		s.t.Errorf("while the voter is down, cohort members = %v, want an error about the voter:\n%s", err, out)
	}

	s.run(s.t, "mv /etc/cohort/cohort.ini /root; find /var/lib/cohort -mindepth 1 -delete")
	defer s.run(s.t, "mv /root/cohort.ini /etc/cohort")
	s.run(s.t, "systemctl restart cohort-gateway; cohort reload")
	if got := s.run(s.t, printNode); got != "vm-gateway" {
		s.t.Errorf("without a voter, status uses the node %q, want vm-gateway", got)
	}
	if out := s.run(s.t, "cohort check"); !strings.Contains(out, "node vm-gateway, data in "+gatewayData) {
		s.t.Errorf("without a voter, cohort check prints:\n%s", out)
	}
}
