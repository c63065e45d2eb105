//go:build vm

package deploy

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
)

const (
	// vmTimeout limits a boot or a script. An emulator on a busy host is slow.
	vmTimeout = 5 * time.Minute
	// vmGateway is the address of the bridge. It is the machine's default gateway and name server.
	vmGateway = "10.77.0.254"
	// vmAddresses are those of the machine and of the two plain nodes.
	vmAddresses = "10.77.0.1,10.77.0.2,10.77.0.3"
)

// virtualMachine is a QEMU machine with the image of testdata/vm/image.sh and the package. A bridge connects its eth0
// to two network namespaces for plain nodes. None of them has a route to the host.
type virtualMachine struct {
	image   string       // the cached directory
	dir     string       // holds the changes to the disk, and the extracted package
	bridge  *vnet.Host   // also has QEMU and the ssh client
	peers   []*vnet.Host // of the plain nodes
	secret  string       // of the cluster
	initial string       // the configuration that cohort init wrote

	qemu    *exec.Cmd
	exited  chan struct{} // closed when QEMU has exited
	console harness.LogBuffer

	mu  sync.Mutex
	ssh *ssh.Client // nil while there is no connection
}

// bootVirtualMachine boots the machine, installs the package and runs cohort init. It starts no node.
func bootVirtualMachine(t *testing.T) *virtualMachine {
	if runtime.GOARCH != "amd64" {
		testenv.SkipOrFail(t, "the image of the virtual machine needs an amd64 host")
	}
	vnet.RequireDevice(t, "/dev/net/tun")
	testenv.RequireProgram(t, "qemu-system-x86_64")
	m := &virtualMachine{image: hostOutput(t, "sh", "testdata/vm/image.sh"), dir: t.TempDir()}
	deb := packageUnderTest(t)
	hostOutput(t, "dpkg-deb", "--extract", deb, m.dir+"/package")
	hostOutput(t, "qemu-img", "create", "-f", "qcow2", "-b", m.image+"/disk.raw", "-F", "raw", m.dir+"/disk.qcow2")

	m.createNetwork(t)
	t.Cleanup(m.cutPower)
	m.powerOn(t)
	t.Log(m.run(t, "uname -srm; systemd-detect-virt"))

	content, err := os.ReadFile(deb)
	if err != nil {
		t.Fatal(err)
	}
	m.write(t, "/root/cohort.deb", string(content))
	m.run(t, "dpkg -i /root/cohort.deb; useradd --system app; systemctl enable cohort")
	m.initCluster(t, "")
	return m
}

// initCluster replaces the files in /etc/cohort with those that cohort init writes with the given flags.
func (m *virtualMachine) initCluster(t *testing.T, flags string) {
	t.Helper()
	m.run(t, "rm -f /etc/cohort/*; cohort init --nodes "+vmAddresses+" "+flags)
	m.secret = m.run(t, "cat /etc/cohort/secret")
	m.initial = withNodeUser(t, m.run(t, "cat /etc/cohort/cohort.ini")) + "\n"
}

func (m *virtualMachine) createNetwork(t *testing.T) {
	m.bridge = vnet.NewHost(t)
	m.bridge.IP("link add name br0 address 52:54:00:77:00:fe type bridge\naddr add %s/24 dev br0\nlink set br0 up", vmGateway)
	m.bridge.IP("tuntap add tap0 mode tap\nlink set tap0 master br0 up")
	m.bridge.IP("tuntap add tap1 mode tap\naddr add fe80::1/64 dev tap1 nodad\nlink set tap1 up")

	for i := 2; i <= 3; i++ {
		h := vnet.NewHost(t)
		m.bridge.IP("link add name port%d type veth peer name eth0 netns /proc/%d/fd/%d\nlink set port%[1]d master br0 up", i, os.Getpid(), h.NS)
		h.IP("link set lo up\nlink set eth0 up\naddr add 10.77.0.%d/24 dev eth0", i)
		m.peers = append(m.peers, h)
	}
}

// powerOn starts QEMU, and waits until the machine has booted. QEMU uses KVM if there is any. It is killed when the
// process of the test exits.
func (m *virtualMachine) powerOn(t *testing.T) {
	t.Helper()
	cmd := exec.Command("qemu-system-x86_64", "-accel", "kvm", "-accel", "tcg", "-m", "1024", "-nodefaults", "-display", "none",
		"-kernel", m.image+"/vmlinuz", "-initrd", m.image+"/initrd", "-append", "root=/dev/vda ro quiet console=ttyS0 net.ifnames=0 mitigations=off",
		"-drive", "if=virtio,file="+m.dir+"/disk.qcow2", "-device", "virtio-rng-pci", "-serial", "stdio",
		"-netdev", "tap,id=eth0,ifname=tap0,script=no,downscript=no", "-device", "virtio-net-pci,netdev=eth0,romfile=,mac=52:54:00:77:00:01",
		"-netdev", "tap,id=eth1,ifname=tap1,script=no,downscript=no", "-device", "virtio-net-pci,netdev=eth1,romfile=,mac=52:54:00:77:01:01")
	cmd.Stdout, cmd.Stderr = &m.console, &m.console
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

	started, exited := make(chan error, 2), make(chan struct{})
	go func() {
		defer close(exited)
		started <- m.bridge.Inside(func() error { // Pdeathsig follows this thread, so it must outlive the machine
			started <- cmd.Start()
			return cmd.Wait()
		})
	}()
	if err := <-started; err != nil {
		t.Fatalf("start QEMU: %v", err)
	}

	m.qemu, m.exited = cmd, exited
	m.awaitBoot(t, "")
}

// cutPower kills QEMU. The machine loses everything that its kernel has not written to the disk.
func (m *virtualMachine) cutPower() {
	if m.qemu == nil {
		return
	}
	_ = m.qemu.Process.Kill() // fails if the boot has failed
	<-m.exited
	m.qemu = nil
	m.disconnect()
}

const printBootID = "cat /proc/sys/kernel/random/boot_id"

// reboot asks systemd for a reboot, calls meanwhile, and waits until the machine has booted.
func (m *virtualMachine) reboot(t *testing.T, meanwhile func()) {
	t.Helper()
	previous := m.run(t, printBootID+"; systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")
	m.disconnect()
	defer m.awaitBoot(t, previous) // also after a failure, so that the next case has a machine
	meanwhile()
}

// awaitBoot waits until systemd has completed a boot other than the one with the given ID.
func (m *virtualMachine) awaitBoot(t *testing.T, previous string) {
	t.Helper()
	began := time.Now()
	for {
		id, err := m.tryWithin(10*time.Second, printBootID, "")
		if err == nil && id != previous {
			break
		}
		m.disconnect()

		select {
		case <-m.exited:
			t.Fatalf("QEMU has exited:\n%s", m.console.Tail(8000))
		case <-time.After(time.Second):
		}
		if time.Since(began) > vmTimeout {
			t.Fatalf("the machine has not booted after %v: %v\n%s", vmTimeout, err, m.console.Tail(8000))
		}
	}

	m.run(t, "systemctl is-system-running --wait || { systemctl --failed; exit 1; }")
	t.Logf("booted in %v", time.Since(began).Round(time.Second))
}

// connect returns the ssh connection, and opens it if there is none. It uses eth1, which no case changes.
func (m *virtualMachine) connect() (*ssh.Client, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ssh != nil {
		return m.ssh, nil
	}

	pem, err := os.ReadFile(m.image + "/key")
	if err != nil {
		return nil, err
	}
	key, err := ssh.ParsePrivateKey(pem)
	if err != nil {
		return nil, err
	}

	var conn net.Conn
	err = m.bridge.Inside(func() error {
		tap, err := net.InterfaceByName("tap1")
		if err != nil {
			return err
		}
		conn, err = net.DialTimeout("tcp", fmt.Sprintf("[fe80::5054:ff:fe77:101%%%d]:22", tap.Index), 3*time.Second)
		return err
	})
	if err != nil {
		return nil, err
	}

	timeout := time.AfterFunc(30*time.Second, func() { conn.Close() })
	defer timeout.Stop()
	config := &ssh.ClientConfig{User: "root", Auth: []ssh.AuthMethod{ssh.PublicKeys(key)}, HostKeyCallback: ssh.InsecureIgnoreHostKey()}
	c, channels, requests, err := ssh.NewClientConn(conn, "vm", config)
	if err != nil {
		return nil, err
	}
	m.ssh = ssh.NewClient(c, channels, requests)
	return m.ssh, nil
}

func (m *virtualMachine) disconnect() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ssh != nil {
		m.ssh.Close()
		m.ssh = nil
	}
}

// tryWithin runs a shell script as root on the machine, and returns its output.
func (m *virtualMachine) tryWithin(limit time.Duration, script, stdin string) (string, error) {
	client, err := m.connect()
	if err != nil {
		return "", err
	}
	timeout := time.AfterFunc(limit, m.disconnect)
	defer timeout.Stop()

	session, err := client.NewSession()
	if err != nil {
		m.disconnect()
		return "", err
	}
	defer session.Close()

	session.Stdin = strings.NewReader(stdin)
	out, err := session.CombinedOutput("set -e\n" + script)
	return strings.TrimSpace(string(out)), err
}

// try is tryWithin with the default limit and no input.
func (m *virtualMachine) try(script string) (string, error) {
	return m.tryWithin(vmTimeout, script, "")
}

// run is like try, but the script must succeed.
func (m *virtualMachine) run(t *testing.T, script string) string {
	t.Helper()
	out, err := m.try(script)
	if err != nil {
		t.Fatalf("vm# %s\n%v\n%s", script, err, out)
	}
	return out
}

// write writes a file of the machine. An existing file keeps its owner. A script becomes executable.
func (m *virtualMachine) write(t *testing.T, path, text string) {
	t.Helper()
	script := "mkdir -p " + filepath.Dir(path) + "; cat >" + path
	if strings.HasPrefix(text, "#!") {
		script += "; chmod +x " + path
	}
	if out, err := m.tryWithin(vmTimeout, script, text); err != nil {
		t.Fatalf("write %s: %v\n%s", path, err, out)
	}
}

// client returns a client for the admin socket in a data directory of the machine.
func (m *virtualMachine) client(data string) *api.Client {
	return api.NewDialingClient(data, func(ctx context.Context) (net.Conn, error) {
		client, err := m.connect()
		if err != nil {
			return nil, err
		}
		return client.DialContext(ctx, "unix", filepath.Join(data, api.SocketName))
	})
}

// setClock sets the machine's wall clock to that of the host plus offset.
func (m *virtualMachine) setClock(t *testing.T, offset time.Duration) {
	t.Helper()
	for range 10 {
		began := time.Now()
		m.run(t, "date -s "+began.Add(offset).Format(time.RFC3339Nano))
		if time.Since(began) < 2*time.Second { // the delay is the error of the clock
			return
		}
	}
	t.Fatal("the machine is too slow to set its clock to within 2 s")
}

// serveDNS resolves nodeN.test to 10.77.0.N at vmGateway, until the test ends.
func (m *virtualMachine) serveDNS(t *testing.T) {
	t.Helper()
	var conn net.PacketConn
	err := m.bridge.Inside(func() (err error) {
		conn, err = net.ListenPacket("udp4", vmGateway+":53")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	var serving sync.WaitGroup
	t.Cleanup(func() {
		conn.Close()
		serving.Wait()
	})
	serving.Go(func() {
		buf := make([]byte, 1500)
		for {
			n, from, err := conn.ReadFrom(buf)
			if err != nil {
				return // the socket was closed
			}
			var message dnsmessage.Message
			if message.Unpack(buf[:n]) != nil || len(message.Questions) != 1 {
				continue
			}

			message.Response, message.Authoritative = true, true
			question := message.Questions[0]
			var node byte
			if _, err := fmt.Sscanf(question.Name.String(), "node%d.test.", &node); err != nil {
				message.RCode = dnsmessage.RCodeNameError
			} else if question.Type == dnsmessage.TypeA {
				message.Answers = []dnsmessage.Resource{{
					Header: dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class},
					Body:   &dnsmessage.AResource{A: [4]byte{10, 77, 0, node}},
				}}
			}
			if response, err := message.Pack(); err == nil {
				conn.WriteTo(response, from) // the client repeats its query
			}
		}
	})
}

// vmScenario is a new cluster of the machine's node, which is named vm, and the plain nodes n2 and n3.
type vmScenario struct {
	*virtualMachine
	t      *testing.T
	node   *api.Client     // of vm
	plain  []*harness.Node // n2 and n3
	cursor string          // of the machine's journal at the start

	ownDaemon bool // the machine has a daemon that the plain nodes lack
}

// vmSetup describes a vmScenario.
type vmSetup struct {
	ini   string            // added to the configuration of every node; VALOR is highest on the machine
	vmINI string            // added only to that of the machine
	files map[string]string // installed on the machine, by path
}

// vmReset kills $units, deletes the data of a case, and restores eth0.
const vmReset = `
for unit in $units; do
	systemctl stop --no-block $unit || true
	while systemctl show -P ActiveState $unit | grep -qvx 'inactive\|failed'; do systemctl kill -s KILL $unit || true; sleep 0.1; done
done
systemctl reset-failed
find /var/lib/cohort /var/tmp -mindepth 1 -delete
ifdown --force eth0 || true
ip address flush dev eth0
sysctl -q net.ipv4.conf.eth0.promote_secondaries=0
ifup eth0
`

// start installs the files, starts the nodes with empty data directories, and waits until the cluster is healthy. When
// the test ends, it stops the nodes and the services among the files, and resets the machine.
func (m *virtualMachine) start(t *testing.T, setup vmSetup) *vmScenario {
	t.Helper()
	m.setClock(t, 0)
	s := &vmScenario{virtualMachine: m, t: t, node: m.client("/var/lib/cohort")}
	s.ownDaemon = strings.Contains(setup.vmINI, "legion-attach-daemon")
	s.cursor = m.run(t, "journalctl -q -n 0 --show-cursor | sed 's/^-- cursor: //'")
	t.Cleanup(func() { s.reset(setup) })

	m.write(t, "/etc/cohort/cohort.ini", m.initial+strings.ReplaceAll(setup.ini, "VALOR", "100")+setup.vmINI)
	for path, text := range setup.files {
		m.write(t, path, text)
	}

	c := harness.NewCluster(t, 3, "[cohort]\n"+strings.ReplaceAll(setup.ini, "VALOR", "50"), nil)
	harness.WriteFile(t, filepath.Join(c.Dir, "secret"), m.secret)
	for i, address := range strings.Split(vmAddresses, ",") {
		c.Nodes[i].Gossip = address + ":7400"
	}
	s.plain = c.Nodes[1:] // the first only stands for the machine in cluster-join

	m.run(t, "sync; systemctl daemon-reload; systemctl start --no-block cohort")
	for i, p := range s.plain {
		p.Namespace, p.HTTP, p.Binary = m.peers[i], "", m.dir+"/package/usr/bin/cohort"
		p.Start()
	}
	s.awaitHealthy()
	return s
}

func (s *vmScenario) reset(setup vmSetup) {
	if s.qemu == nil { // the case has failed during a power cut
		s.powerOn(s.t)
	}
	if s.t.Failed() {
		s.t.Logf("journal of the machine:\n%s", s.journal("-o short-monotonic | tail -n 80 | cut -c 1-400"))
	}

	units, remove := "", ""
	for path := range setup.files {
		if strings.HasSuffix(path, ".service") {
			units += filepath.Base(path) + " "
		}
		remove += "rm -f " + path + "\n"
	}
	s.run(s.t, "units='"+units+"cohort.service'\n"+vmReset+remove)
}

// journal returns the machine's journal since the start of the scenario.
func (s *vmScenario) journal(options string) string {
	s.t.Helper()
	return s.run(s.t, "journalctl --sync; journalctl -q --after-cursor '"+s.cursor+"' "+options)
}

// await is like harness.WaitUntil, but polls rarely enough for an emulated machine. It returns how long it has waited.
func (s *vmScenario) await(what string, ok func() bool) time.Duration {
	s.t.Helper()
	began := time.Now()
	harness.WaitUntil(s.t, what, func() bool {
		if ok() {
			return true
		}
		time.Sleep(500 * time.Millisecond)
		return false
	})
	return time.Since(began)
}

// awaitScript waits until a script succeeds on the machine.
func (s *vmScenario) awaitScript(script string) {
	s.t.Helper()
	s.await(script, func() bool {
		_, err := s.try(script)
		return err == nil
	})
}

// awaitStatus waits until the status of a node satisfies ok, and returns that status.
func (s *vmScenario) awaitStatus(node *api.Client, what string, ok func(api.Status) bool) (status api.Status) {
	s.t.Helper()
	var err error
	done := false
	defer func() {
		if !done {
			s.t.Logf("last status: error %v, problems %+v", err, status.Health.Problems)
		}
	}()

	s.await(what, func() bool {
		status, err = node.Status(s.t.Context())
		return err == nil && ok(status)
	})
	done = true
	return status
}

// peer returns a client of n2.
func (s *vmScenario) peer() *api.Client { return api.NewClient(s.plain[0].Data) }

// awaitHealthy waits until one node may fail, and the cluster has no problem that the case has not configured. The daemons
// of vmINI exist only on the machine, so a case that lasts long enough always gets config-differs.
func (s *vmScenario) awaitHealthy() {
	s.t.Helper()
	unexpected := func(p api.Problem) bool { return p.Kind != "config-differs" || !s.ownDaemon }
	for _, node := range []*api.Client{s.peer(), s.node} {
		s.awaitStatus(node, "the cluster is healthy", func(status api.Status) bool {
			return status.Health.FailureTolerance == 1 && !slices.ContainsFunc(status.Health.Problems, unexpected)
		})
	}
}

// awaitLord waits until a node is lord of the first legion, and returns the epoch.
func (s *vmScenario) awaitLord(node *api.Client) uint64 {
	s.t.Helper()
	status := s.awaitStatus(node, "the node is lord", func(status api.Status) bool { return status.Legions[0].IsLord })
	return status.Legions[0].Epoch
}
