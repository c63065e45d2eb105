//go:build integration || compose || vm

// Package vnet gives processes their own network namespaces, which requires root. A [Network] forwards their packets in
// user space, and can drop, delay and replay them. A [Host] is a namespace that the test connects itself.
package vnet

import (
	encbinary "encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

// Network is a user-space network for fault injection. Each node runs in a network namespace whose only route is
// a TUN device, and the test forwards, delays, drops, records or replays each packet. This allows one-way partitions
// and needs no traffic-control kernel module.
type Network struct {
	t     *testing.T
	Ports []*Port

	mu        sync.Mutex
	faults    map[[2]int]LinkFault // by sender and receiver index
	recorded  [][]byte             // packets delivered while recording
	recording bool
	oversized int // see Oversized
}

// LinkFault describes the packet loss and delay in one direction of a link.
type LinkFault struct {
	Loss  float64 // fraction of packets to drop, from 0 to 1
	Delay time.Duration
	NoTCP bool // drop all TCP packets
	MTU   int  // if not 0, drop larger packets without an ICMP error
}

// DropAll cuts a link.
var DropAll = LinkFault{Loss: 1}

// Port is a network namespace with its address. It implements harness.NetNamespace.
type Port struct {
	Addr netip.Addr
	NS   int
	tun  *os.File
	out  []chan delayedPacket // delivery queue per sender
}

type delayedPacket struct {
	packet []byte
	due    time.Time
}

// New creates n network namespaces with addresses from 10.77.0.1 upward.
func New(t *testing.T, n int) *Network {
	t.Helper()
	RequireDevice(t, "/dev/net/tun")
	w := &Network{t: t, faults: map[[2]int]LinkFault{}}
	for i := range n {
		p := &Port{Addr: netip.AddrFrom4([4]byte{10, 77, 0, byte(i + 1)})}
		if err := p.open(); err != nil {
			t.Fatalf("create network namespace for node %d (requires root, CAP_NET_ADMIN and CAP_SYS_ADMIN): %v", i+1, err)
		}
		for range n {
			p.out = append(p.out, make(chan delayedPacket, 4096))
		}
		w.Ports = append(w.Ports, p)
	}

	var running sync.WaitGroup
	stop := make(chan struct{})
	for i, p := range w.Ports {
		running.Go(func() { w.forward(i) })
		for _, c := range p.out {
			running.Go(func() { p.deliver(c, stop) })
		}
	}
	t.Cleanup(func() {
		close(stop)
		for _, p := range w.Ports {
			p.tun.Close()
			unix.Close(p.NS)
		}
		running.Wait()
	})
	return w
}

// RequireDevice skips the test, or fails it in CI, if the device cannot be opened.
func RequireDevice(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		testenv.SkipOrFail(t, fmt.Sprintf("%v; in a container: docker run --cap-add NET_ADMIN --cap-add SYS_ADMIN --device %s", err, path))
	}
	f.Close()
}

// open creates the namespace and its TUN device on a dedicated thread, which is then discarded.
func (p *Port) open() error {
	failed := make(chan error)
	go func() {
		runtime.LockOSThread()
		failed <- p.openHere()
	}()
	return <-failed
}

func (p *Port) openHere() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	ns, err := unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("open namespace", err)
	}

	p.NS = ns
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return os.NewSyscallError("open tun", err)
	}

	tun, err := unix.NewIfreq("wire")
	if err != nil {
		return err
	}

	tun.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, tun); err != nil {
		return os.NewSyscallError("TUNSETIFF", err)
	}
	p.tun = os.NewFile(uintptr(fd), "wire")
	control, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(control)

	for _, set := range []struct {
		name  string
		what  uint
		value func(*unix.Ifreq) error
	}{
		{"wire", unix.SIOCSIFADDR, func(r *unix.Ifreq) error { return r.SetInet4Addr(p.Addr.AsSlice()) }},
		{"wire", unix.SIOCSIFNETMASK, func(r *unix.Ifreq) error { return r.SetInet4Addr([]byte{255, 255, 255, 0}) }},
		{"wire", unix.SIOCSIFFLAGS, func(r *unix.Ifreq) error { r.SetUint16(unix.IFF_UP | unix.IFF_RUNNING); return nil }},
		{"lo", unix.SIOCSIFFLAGS, func(r *unix.Ifreq) error { r.SetUint16(unix.IFF_UP | unix.IFF_RUNNING); return nil }},
	} {
		r, err := unix.NewIfreq(set.name)
		if err == nil {
			err = set.value(r)
		}
		if err == nil {
			err = unix.IoctlIfreq(control, set.what, r)
		}
		if err != nil {
			return fmt.Errorf("set up %s: %w", set.name, err)
		}
	}
	return nil
}

// Inside calls f on a thread in the namespace, so that the processes that f starts inherit the namespace.
func (p *Port) Inside(f func() error) error {
	failed := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
		if err := unix.Setns(p.NS, unix.CLONE_NEWNET); err != nil {
			failed <- os.NewSyscallError("setns", err)
			return
		}
		failed <- f()
	}()
	return <-failed
}

// forward routes the packets that one node sends until its TUN device is closed.
func (v *Network) forward(from int) {
	buf := make([]byte, 64<<10)
	for {
		n, err := v.Ports[from].tun.Read(buf)
		if err != nil {
			return // the device was closed
		}

		if to := destination(buf[:n]); to >= 0 && to < len(v.Ports) {
			v.send(from, to, append([]byte(nil), buf[:n]...))
		}
	}
}

// destination returns the index of the port to which a packet is addressed, or -1.
func destination(packet []byte) int {
	switch {
	case len(packet) >= 20 && packet[0]>>4 == 4 && [3]byte(packet[16:19]) == [3]byte{10, 77, 0}:
		return int(packet[19]) - 1
	case len(packet) >= 40 && packet[0]>>4 == 6 && [2]byte(packet[24:26]) == [2]byte{0xfd, 0x77}:
		return int(packet[39]) - 1
	}
	return -1
}

// UseIPv6 replaces the Addr of the ports with addresses from fd77::1 upward. Inject, Replay and LinkFault.NoTCP support only IPv4.
func (v *Network) UseIPv6() {
	v.t.Helper()
	for i, p := range v.Ports {
		p.Addr = netip.AddrFrom16([16]byte{0xfd, 0x77, 15: byte(i + 1)})
		host := Host{Port: *p, T: v.t}
		host.IP("address add %s/64 dev wire nodad", p.Addr)
	}
}

// Oversized returns the number of packets that have exceeded a LinkFault.MTU.
func (v *Network) Oversized() int {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.oversized
}

func (v *Network) send(from, to int, packet []byte) {
	v.mu.Lock()
	f := v.faults[[2]int{from, to}]
	oversized := f.MTU > 0 && len(packet) > f.MTU
	if oversized {
		v.oversized++
	}

	lost := oversized || rand.Float64() < f.Loss || (f.NoTCP && packet[9] == unix.IPPROTO_TCP)
	if v.recording && !lost && len(v.recorded) < 5000 {
		v.recorded = append(v.recorded, packet)
	}

	v.mu.Unlock()
	if lost {
		return
	}
	select {
	case v.Ports[to].out[from] <- delayedPacket{packet, time.Now().Add(f.Delay)}:
	default: // the queue is full; drop the packet as a router would
	}
}

func (p *Port) deliver(packets <-chan delayedPacket, stop <-chan struct{}) {
	for {
		select {
		case d := <-packets:
			time.Sleep(time.Until(d.due))
			p.tun.Write(d.packet) // packet loss is acceptable
		case <-stop:
			return
		}
	}
}

// SetFault applies f to every link from a node in from to a node in to. The zero LinkFault heals the links.
func (v *Network) SetFault(f LinkFault, from, to []int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, i := range from {
		for _, j := range to {
			v.faults[[2]int{i, j}] = f
		}
	}
}

// Record turns recording on or off and returns the packets recorded so far. Each recording keeps at most 5000 packets.
func (v *Network) Record(on bool) [][]byte {
	v.mu.Lock()
	defer v.mu.Unlock()
	kept := v.recorded
	v.recording, v.recorded = on, nil
	return kept
}

// Replay delivers a packet again, ignoring link faults.
func (v *Network) Replay(packet []byte) {
	v.Ports[packet[19]-1].tun.Write(packet) // packet loss is acceptable
}

// NonMemberAddr is an address on the virtual network that belongs to no node.
var NonMemberAddr = netip.AddrFrom4([4]byte{10, 77, 0, 99})

// Inject sends a UDP datagram with the forged source address from to a node's port.
func (v *Network) Inject(from netip.Addr, to int, port uint16, payload []byte) {
	b := make([]byte, 28, 28+len(payload))
	b[0], b[8], b[9] = 0x45, 64, unix.IPPROTO_UDP
	encbinary.BigEndian.PutUint16(b[2:], uint16(28+len(payload)))
	copy(b[12:], from.AsSlice())
	copy(b[16:], v.Ports[to].Addr.AsSlice())
	var sum uint32
	for i := 0; i < 20; i += 2 {
		sum += uint32(encbinary.BigEndian.Uint16(b[i:]))
	}

	sum = sum>>16 + sum&0xffff
	encbinary.BigEndian.PutUint16(b[10:], ^uint16(sum>>16+sum))
	encbinary.BigEndian.PutUint16(b[20:], 40000)
	encbinary.BigEndian.PutUint16(b[22:], port)
	encbinary.BigEndian.PutUint16(b[24:], uint16(8+len(payload))) // the UDP checksum is optional in IPv4
	v.Replay(append(b, payload...))
}

// Host is a network namespace with one Ethernet interface, eth0.
type Host struct {
	Port
	T *testing.T
}

// NewHost creates a network namespace that lasts until the test ends.
func NewHost(t *testing.T) *Host {
	t.Helper()
	h := &Host{T: t}
	failed := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
		err := unix.Unshare(unix.CLONE_NEWNET)
		if err == nil {
			h.NS, err = unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		}
		failed <- err
	}()

	if err := <-failed; err != nil {
		testenv.SkipOrFail(t, "create a network namespace (requires CAP_SYS_ADMIN): "+err.Error())
	}
	t.Cleanup(func() { unix.Close(h.NS) })
	return h
}

// IP runs ip(8) commands, one per line, in the namespace.
func (h *Host) IP(format string, args ...any) string {
	h.T.Helper()
	cmd := exec.Command(testenv.RequireProgram(h.T, "ip"), "-batch", "-")
	cmd.Stdin = strings.NewReader(fmt.Sprintf(format+"\n", args...))
	var out []byte
	if err := h.Inside(func() (err error) { out, err = cmd.CombinedOutput(); return err }); err != nil {
		h.T.Fatalf("ip %s: %v: %s", fmt.Sprintf(format, args...), err, out)
	}
	return string(out)
}
