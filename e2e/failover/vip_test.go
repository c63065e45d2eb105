//go:build integration

package failover

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
)

var floatingIPs = []netip.Addr{netip.MustParseAddr("10.78.0.100"), netip.MustParseAddr("fd78::100")}

// holdsAddress reports whether the host has the address, by binding to it.
func holdsAddress(h *vnet.Host, ip netip.Addr) bool {
	return h.Inside(func() error {
		conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, 0)))
		if err == nil {
			conn.Close()
		}
		return err
	}) == nil
}

// lan is three servers and a client on one bridge, all in namespaces of their own. It continuously samples which
// servers hold the floating IPs, and pings them from the client.
type lan struct {
	t              *testing.T
	bridge, client *vnet.Host
	servers        []*vnet.Host

	mu    sync.Mutex
	stats map[netip.Addr]*addressStats
}

// addressStats holds the observations of one floating IP since the last reset.
type addressStats struct {
	samples, vacant           int               // all samples, and those without a holder
	lastHeld                  map[int]time.Time // by server
	overlapFirst, overlapLast time.Time
	replies                   []pingReply
}

type pingReply struct{ sent, received time.Time }

func newLAN(t *testing.T) *lan {
	t.Helper()
	l := &lan{t: t, bridge: vnet.NewHost(t)}
	l.bridge.IP("link add name br0 type bridge mcast_snooping 0\nlink set br0 up")

	for i := range 4 {
		h := vnet.NewHost(t)
		h.Addr = netip.AddrFrom4([4]byte{10, 78, 0, byte(i + 1)})
		l.bridge.IP("link add name port%d type veth peer name eth0 netns /proc/%d/fd/%d\nlink set port%[1]d master br0 up", i, os.Getpid(), h.NS)
		// The IPv6 address comes with a route for its prefix, which the floating IP must leave intact.
		h.IP("link set lo up\nlink set eth0 up\naddr add %s/24 dev eth0\naddr add fd78::%d/64 dev eth0 nodad", h.Addr, i+1)
		l.servers = append(l.servers, h)
	}

	l.servers, l.client = l.servers[:3], l.servers[3]
	// A client that never revalidates its neighbor cache can recover only through an announcement.
	l.client.IP("ntable change name arp_cache dev eth0 base_reachable 3600000\nntable change name ndisc_cache dev eth0 base_reachable 3600000\n" +
		"ntable change name arp_cache dev eth0 delay_probe 3600000\nntable change name ndisc_cache dev eth0 delay_probe 3600000")
	l.reset()
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)

	for _, ip := range floatingIPs {
		wg.Go(func() { l.sample(ip) })
		l.ping(&wg, ip)
	}
	return l
}

func (l *lan) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stats = map[netip.Addr]*addressStats{}
	for _, ip := range floatingIPs {
		l.stats[ip] = &addressStats{lastHeld: map[int]time.Time{}}
	}
}

func (l *lan) holders(ip netip.Addr) (servers []int) {
	for i, h := range l.servers {
		if holdsAddress(h, ip) {
			servers = append(servers, i)
		}
	}
	return servers
}

// sample records the holders of ip until the test ends. A scan is not atomic, so an overlap counts only if the first
// holder still has the address after the second was seen.
func (l *lan) sample(ip netip.Addr) {
	for ; l.t.Context().Err() == nil; time.Sleep(5 * time.Millisecond) {
		now := time.Now()
		holders := l.holders(ip)
		overlap := len(holders) > 1 && holdsAddress(l.servers[holders[0]], ip)
		l.mu.Lock()
		s := l.stats[ip]
		s.samples++
		if len(holders) == 0 {
			s.vacant++
		}

		for _, i := range holders {
			s.lastHeld[i] = now
		}

		if overlap {
			if s.overlapLast = now; s.overlapFirst.IsZero() {
				s.overlapFirst = now
			}
		}
		l.mu.Unlock()
	}
}

// ping sends an echo request to ip every 20 ms, and records the replies, until the test ends.
func (l *lan) ping(wg *sync.WaitGroup, ip netip.Addr) {
	network, protocol, request, reply := "ip4:icmp", unix.IPPROTO_ICMP, icmp.Type(ipv4.ICMPTypeEcho), icmp.Type(ipv4.ICMPTypeEchoReply)
	if ip.Is6() {
		network, protocol, request, reply = "ip6:ipv6-icmp", unix.IPPROTO_ICMPV6, ipv6.ICMPTypeEchoRequest, ipv6.ICMPTypeEchoReply
	}
	var conn net.PacketConn
	if err := l.client.Inside(func() (err error) { conn, err = net.ListenPacket(network, ""); return err }); err != nil {
		l.t.Fatal(err)
	}

	start := time.Now()
	wg.Go(func() {
		defer conn.Close()
		for ; l.t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
			b, _ := (&icmp.Message{Type: request, Body: &icmp.Echo{Data: []byte(time.Since(start).String())}}).Marshal(nil)
			conn.WriteTo(b, &net.IPAddr{IP: ip.AsSlice()}) // fails while the address is unreachable
		}
	})

	wg.Go(func() {
		buf := make([]byte, 1500)
		for {
			n, _, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}

			if m, err := icmp.ParseMessage(protocol, buf[:n]); err == nil && m.Type == reply {
				sent, _ := time.ParseDuration(string(m.Body.(*icmp.Echo).Data))
				l.mu.Lock()
				l.stats[ip].replies = append(l.stats[ip].replies, pingReply{start.Add(sent), time.Now()})
				l.mu.Unlock()
			}
		}
	})
}

// setPartitioned disconnects a server from the bridge, or reconnects it. Its link keeps its carrier.
func (l *lan) setPartitioned(server int, partitioned bool) {
	if partitioned {
		l.bridge.IP("link set port%d nomaster", server)
	} else {
		l.bridge.IP("link set port%d master br0", server)
	}
}

// awaitHolder waits until one server, other than except, holds both addresses, and returns it. For each address it also
// returns when the client received the first reply to a ping sent after that server was seen to hold it.
func (l *lan) awaitHolder(except int) (server int, answered []time.Time) {
	l.t.Helper()
	answered = make([]time.Time, len(floatingIPs))
	seen, by := make([]time.Time, len(floatingIPs)), make([]int, len(floatingIPs))
	harness.WaitUntil(l.t, "a new holder answers pings", func() bool {
		for i, ip := range floatingIPs {
			others := slices.DeleteFunc(l.holders(ip), func(s int) bool { return s == except })
			if len(others) != 1 {
				seen[i], answered[i] = time.Time{}, time.Time{}
				continue
			}

			if by[i] = others[0]; seen[i].IsZero() {
				seen[i] = time.Now()
			}
			l.mu.Lock()
			replies := l.stats[ip].replies
			l.mu.Unlock()
			if at := slices.IndexFunc(replies, func(r pingReply) bool { return r.sent.After(seen[i]) }); at >= 0 {
				answered[i] = replies[at].received
			}
		}
		return by[0] == by[1] && !slices.ContainsFunc(answered, time.Time.IsZero)
	})
	return by[0], answered
}

// report logs the observations since a fault of server old.
func (l *lan) report(fault string, old int, at time.Time, answered []time.Time) {
	l.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, ip := range floatingIPs {
		s := l.stats[ip]
		var gap time.Duration
		for j := 1; j < len(s.replies); j++ {
			gap = max(gap, s.replies[j].received.Sub(s.replies[j-1].received))
		}
		l.t.Logf("%s: %s: old holder last seen at %.2f s, new holder answers at %.2f s, longest ping gap %.2f s, overlap %.2f s, %d samples", fault, ip,
			max(s.lastHeld[old].Sub(at), 0).Seconds(), answered[i].Sub(at).Seconds(), gap.Seconds(), s.overlapLast.Sub(s.overlapFirst).Seconds(), s.samples)
	}
}

// serveName answers each TCP connection to a port of the host with name.
func serveName(h *vnet.Host, port, name string) {
	var listener net.Listener
	if err := h.Inside(func() (err error) { listener, err = net.Listen("tcp4", ":"+port); return err }); err != nil {
		h.T.Fatal(err)
	}

	var wg sync.WaitGroup
	h.T.Cleanup(func() { listener.Close(); wg.Wait() })
	wg.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			io.WriteString(conn, name) // the client retries
			conn.Close()
		}
	})
}

// fetchFrom returns what the server at addr sends within half a second.
func fetchFrom(h *vnet.Host, addr string) string {
	var conn net.Conn
	if h.Inside(func() (err error) { conn, err = net.DialTimeout("tcp4", addr, 500*time.Millisecond); return err }) != nil {
		return ""
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(500 * time.Millisecond)) // the connection is open
	b, _ := io.ReadAll(conn)
	return string(b)
}

// vipConfig returns the documented recipe with the addresses of a lan, and a forward. The legion is defined on the
// command line.
func vipConfig(t *testing.T) string {
	return "[cohort]\nlegion-forward = l :7001 7000\n" + strings.NewReplacer(
		"legion = cache 100\n", "", "= cache ", "= l ", "10.0.0.100", "10.78.0.100", "2001:db8::100", "fd78::100",
	).Replace(availabilityRecipe(t, "A floating IP address", 1)[0])
}

func TestFloatingIPAndForwardFollowTheLord(t *testing.T) {
	testenv.RequireProgram(t, "memcached")
	l := newLAN(t)
	withValor := func(valor int) []string { return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", valor)} }
	f := &faultCluster{Cluster: harness.NewCluster(t, 3, vipConfig(t), func(int) []string { return withValor(10) })}
	for i, p := range f.Nodes {
		p.Namespace, p.Gossip, p.HTTP = l.servers[i], l.servers[i].Addr.String()+":7400", ""
		serveName(l.servers[i], "7000", p.Name)
	}
	f.StartAll()

	// settle waits until the cluster is complete and the lord holds the addresses, and starts a new observation.
	settle := func(after string) int {
		f.WaitReady()
		time.Sleep(4 * time.Second) // a returning node announces itself, and the announcements of the addresses end
		holder, _ := l.awaitHolder(-1)
		if lord := f.WaitLord(); lord != f.Nodes[holder] {
			t.Fatalf("after %s: %s holds the addresses, but %s is lord", after, f.Nodes[holder].Name, lord.Name)
		}
		harness.WaitUntil(t, "memcached listens on the floating IP", func() bool {
			return l.client.Inside(func() error {
				conn, err := net.DialTimeout("tcp4", "10.78.0.100:11211", time.Second)
				if err == nil {
					conn.Close()
				}
				return err
			}) == nil
		})

		l.mu.Lock()
		for ip, s := range l.stats {
			if !s.overlapFirst.IsZero() {
				t.Errorf("%s: two nodes held %s at once", after, ip)
			}
		}

		l.mu.Unlock()
		l.reset()
		time.Sleep(100 * time.Millisecond) // record the last replies before the next fault
		return holder
	}

	holder := settle("start")
	for _, command := range []string{"reload", "upgrade"} {
		p := f.Nodes[holder]
		guardian := f.guardianPID(p)
		if out, code := f.Cohort(command, "--data", p.Data); code != 0 {
			t.Fatalf("cohort %s: exit code %d: %s", command, code, out)
		}

		time.Sleep(5 * time.Second) // longer than a lifetime
		l.mu.Lock()
		for ip, s := range l.stats {
			if s.vacant > 0 || len(s.lastHeld) != 1 {
				t.Errorf("%s: %s had %d holders, and none in %d of %d samples", command, ip, len(s.lastHeld), s.vacant, s.samples)
			}
		}

		l.mu.Unlock()
		if now := f.guardianPID(p); now != guardian {
			t.Errorf("%s replaced guardian %d with %d", command, guardian, now)
		}
	}

	l.servers[holder].IP("addr del 10.78.0.100/24 dev eth0\naddr del fd78::100/64 dev eth0")
	if now, _ := l.awaitHolder(-1); now != holder {
		t.Errorf("the deleted addresses moved from server %d to %d, want them restored", holder, now)
	}
	holder = settle("deletion")

	killBoth := func(p *harness.Node) {
		guardian := f.guardianPID(p)
		f.sendSignal(syscall.SIGSTOP, p.Cmd.Process.Pid) // so that the node cannot clean up after the guardian
		f.sendSignal(syscall.SIGKILL, guardian)
		p.Kill()
	}

	restart := (*harness.Node).Start
	partition := func(on bool) func(*harness.Node) {
		return func(p *harness.Node) { l.setPartitioned(slices.Index(f.Nodes, p), on) }
	}

	for _, fault := range []struct {
		name         string
		inject, heal func(*harness.Node)
	}{
		{name: "kill -9", inject: (*harness.Node).Kill, heal: restart},
		{name: "SIGSTOP", inject: func(p *harness.Node) { p.Signal(syscall.SIGSTOP) }, heal: func(p *harness.Node) { p.Signal(syscall.SIGCONT) }},
		{name: "partition", inject: partition(true), heal: partition(false)},
		{name: "clean stop", inject: func(p *harness.Node) { p.Signal(syscall.SIGTERM) }, heal: func(p *harness.Node) { <-p.Done; p.Start() }},
		{name: "node and guardian killed", inject: killBoth, heal: restart},
		// In the next two cases the node releases the lease while the addresses still have most of their lifetime. The
		// node has valor 0 afterwards, or is stopping, so another node takes over.
		{name: "both killed, node restarted", inject: func(p *harness.Node) {
			killBoth(p)
			p.Args = withValor(0)
			p.Start()
		}, heal: func(p *harness.Node) { p.Stop(); p.Args = withValor(10); p.Start() }},
		{name: "guardian killed", inject: func(p *harness.Node) {
			f.sendSignal(syscall.SIGKILL, f.guardianPID(p))
			p.Signal(syscall.SIGTERM)
		}, heal: func(p *harness.Node) { <-p.Done; p.Start() }},
		{name: "step-down", inject: func(p *harness.Node) {
			if out, code := f.Cohort("step-down", "l", "--data", p.Data); code != 0 {
				t.Fatalf("cohort step-down: exit code %d: %s", code, out)
			}
		}},
	} {
		old, p := holder, f.Nodes[holder]
		entry := l.servers[(old+1)%3].Addr.String() + ":7001"
		harness.WaitUntil(t, "the forward reaches the lord", func() bool { return fetchFrom(l.client, entry) == p.Name })
		at := time.Now()
		forwarded := make(chan time.Duration, 1)

		go func() {
			for ; t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
				if name := fetchFrom(l.client, entry); name != "" && name != p.Name {
					forwarded <- time.Since(at)
					return
				}
			}
		}()

		fault.inject(p)
		_, answered := l.awaitHolder(old)
		harness.WaitUntil(t, "the forward reaches the next lord", func() bool { return len(forwarded) > 0 })
		t.Logf("%s: the forward reaches the next lord at %.2f s", fault.name, (<-forwarded).Seconds())
		l.report(fault.name, old, at, answered)
		if fault.heal != nil {
			fault.heal(p)
		}
		holder = settle(fault.name)
	}

	for _, h := range l.servers {
		if routes := h.IP("route show table all root fd78::/64"); !strings.Contains(routes, "fd78::/64 dev eth0") || strings.Contains(routes, "expires") {
			t.Errorf("the floating IP changed the route of %s for its prefix:\n%s", h.Addr, routes)
		}
	}

	// A lord that cannot set one of its addresses gives up both.
	if err := l.servers[holder].Inside(func() error {
		return os.WriteFile("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", []byte("1"), 0)
	}); err != nil {
		t.Fatal(err)
	}
	l.awaitHolder(holder)
	settle("IPv6 disabled")
}

func TestFloatingIPStartupErrors(t *testing.T) {
	h := vnet.NewHost(t)
	h.IP("link add name eth0 type veth peer name peer\naddr add 10.78.0.1/24 dev eth0")
	for ini, want := range map[string]string{
		"legion-vip = l 10.78.0.100/24 eth0\nuid = 65534\ngid = 65534": "lacks CAP_NET_ADMIN and CAP_NET_RAW",
		"legion-vip = l 10.78.0.100/24 eth7":                           "look up interface eth7",
		"legion-vip = l 10.78.0.1/24 eth0":                             "already has this address permanently",
	} {
		dir, err := os.MkdirTemp("", "cohort-vip-") // unlike t.TempDir, reachable for another user
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir)

		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		harness.WriteFile(t, dir+"/node.ini", "[cohort]\nlegion = l 10 bf-cbc:abc\n"+ini+"\n")
		cmd := exec.Command("timeout", "60", harness.Binary, "run", dir+"/node.ini", "--data", dir+"/data")
		var out []byte
		if err := h.Inside(func() (err error) { out, err = cmd.CombinedOutput(); return err }); err == nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: error %v, want a failure with %q; output:\n%s", ini, err, want, out)
		}
	}
}
