//go:build integration

package overload

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

const (
	smallNodeMemory  = 1 << 30 // gives the gateway its smallest budget, 128 MiB
	smallNodePeakMiB = 600     // the resident memory of such a node stays below this under attack
	firstAttacker    = 10_000  // a client number above those of all ordinary clients
)

// withstand runs an attack on a node with smallNodeMemory, and checks its peak memory and that it still serves.
func (g *loadTestGateway) withstand(attack func(*loadTestGateway)) {
	g.t.Helper()
	if peak := g.measure(attack); peak >= smallNodePeakMiB {
		g.t.Errorf("the peak resident memory is %d MiB, want less than %d", peak, smallNodePeakMiB)
	}
	g.expectAnotherClientServed()
}

// expectEvictionReported checks that an eviction is visible in the metrics and the status, but does not degrade the health.
func (g *loadTestGateway) expectEvictionReported() {
	g.t.Helper()
	if g.overloads("memory") == 0 {
		g.t.Fatal("the node counted no overload of memory")
	}

	harness.WaitUntil(g.t, "the status has a notice about memory", func() bool {
		status, err := g.node.Status()
		return err == nil && slices.ContainsFunc(status.Notices, func(n api.Notice) bool { return strings.Contains(n.Message, "memory") })
	})

	out, code := g.node.Cluster.Cohort("status", "--data", g.node.Data)
	if code != 0 || !strings.Contains(out, "memory") {
		g.t.Errorf("cohort status exited with %d, want 0 and a notice about memory:\n%s", code, out)
	}
}

// sendFrames opens an HTTP/2 connection from the address of an attacker, and writes frames to it.
func (g *loadTestGateway) sendFrames(attacker int, frames []byte) (net.Conn, error) {
	config := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{overHTTP2}}
	conn, err := tls.DialWithDialer(clientDialer(firstAttacker+attacker), "tcp", g.addr, config)
	if err != nil {
		return nil, err
	}
	g.t.Cleanup(func() { conn.Close() })

	conn.SetDeadline(time.Now().Add(harness.WaitTimeout))
	conn.Write(frames) // the node may close the connection
	return conn, nil
}

// sendCheapRequests sends a HEAD request every 50 ms, for 5 s or until the connection is closed. Its response needs no
// flow-control window.
func sendCheapRequests(conn net.Conn, firstStream uint32) {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, f := range [][2]string{{":method", "HEAD"}, {":scheme", "https"}, {":path", "/static.png"}, {":authority", "a"}} {
		encoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1], Sensitive: true})
	}

	framer := http2.NewFramer(conn, nil)
	for i := range uint32(100) {
		request := http2.HeadersFrameParam{StreamID: firstStream + 2*i, BlockFragment: block.Bytes(), EndStream: true, EndHeaders: true}
		if err := framer.WriteHeaders(request); err != nil {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// The attacker's connections always have a recent response, whereas those with event streams have none.
func TestEvictionSparesEventStreamsBesideActiveAttacker(t *testing.T) {
	const stalled = 90
	g := startLoadTestNode(t, loadTestSetup{memory: smallNodeMemory})

	attack := func() {
		time.Sleep(8 * time.Second) // the score of the event streams grows with their age
		g.atOnce("hostile connections", 18, func(i int) error {
			time.Sleep(time.Duration(i) * 150 * time.Millisecond) // the earlier connections keep getting responses
			conn, err := g.sendFrames(0, stalledStreams("/static.png", stalled, 15))
			if err != nil {
				return err
			}
			sendCheapRequests(conn, 2*stalled+1)
			return nil
		})
	}
	g.withstand(func(g *loadTestGateway) { g.holdEventStreams(g.connect(5, overHTTP2, clientDialer), 8, attack) })

	g.expectEvictionReported()
}

// Each stalled address holds less memory than the visitor, but has held it for longer.
func TestEvictionSparesGalleryVisitorBesideStalledClients(t *testing.T) {
	g := startLoadTestNode(t, loadTestSetup{memory: smallNodeMemory})

	g.withstand(func(g *loadTestGateway) {
		g.rampUp("hostile connections", 200, func(i int) error {
			_, err := g.sendFrames(i, stalledStreams("/static.png", 30, 0))
			return err
		})
		time.Sleep(8 * time.Second)

		galleryLoad(1, "/image.png")(g)
	})

	g.expectEvictionReported()
}

// startStalledUpstream returns an address that completes TCP handshakes, but never reads.
func startStalledUpstream(t *testing.T) string {
	t.Helper()
	config := net.ListenConfig{Control: narrowSocket}
	config.SetMultipathTCP(false) // it may not support the socket options
	listener, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener.Addr().String()
}

// Under a concurrency limit, a handler can outlive its connection. Its unread body must not.
func TestAbandonedUploadsUseBoundedMemory(t *testing.T) {
	for _, tt := range []struct {
		name, limit string
		together    int // how many of the 20 clients are connected at a time
	}{
		{"waiting for a slot", "concurrency=2,wait=60s", 1},
		{"waiting for a slot together", "concurrency=2,wait=60s", 20},
		{"holding slots", "concurrency=2000", 1},
		{"holding slots together", "concurrency=2000", 20},
	} {
		t.Run(tt.name, func(t *testing.T) {
			options := fmt.Sprintf("limit = name=slots,key=all,%s\nroute = ^/upload limit:slots\nroute = ^/upload proxy:%s", tt.limit, startStalledUpstream(t))
			g := startLoadTestNode(t, loadTestSetup{memory: smallNodeMemory, options: options})

			var progress uploadProgress
			g.withstand(func(g *loadTestGateway) {
				for first := 0; first < 20; first += tt.together {
					conns := g.connect(tt.together, overHTTP2, func(i int) *net.Dialer { return clientDialer(first + i) })
					abandonUploads(conns, &progress)
				}
			})
			t.Logf("the clients produced %d MiB", progress.sent.Load()>>20)
		})
	}
}

// abandonUploads sends 99 uploads on each connection until the flow-control windows are full, and disconnects.
func abandonUploads(conns []loadTestConn, progress *uploadProgress) {
	const size = 100 << 20 // too large for the spool, so the unread part stays in memory
	var uploads sync.WaitGroup
	for _, conn := range conns {
		for range 99 {
			// Small reads make the progress follow the windows, and not the client's buffers.
			body := progress.track(zeroBytes(size))
			small := readFunc(func(p []byte) (int, error) { return body.Read(p[:min(len(p), 16<<10)]) })
			uploads.Go(func() { conn.post("/upload", small, size) })
		}
	}
	progress.awaitStall(200 * time.Millisecond)

	for _, conn := range conns {
		conn.Close()
	}
	uploads.Wait()
}

// Files on tmpfs count toward the memory limit. Each kind of transfer alone exceeds that limit. Requests may fail.
func TestSpoolOnTmpfsDoesNotExhaustMemory(t *testing.T) {
	for _, tt := range []struct {
		name        string
		chunkedPath string
	}{
		{"upstream accepts chunks", "/upload"},
		{"upstream needs the length", "/uwsgi"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tmpdir := t.TempDir()
			if err := unix.Mount("e2e", tmpdir, "tmpfs", 0, "size=4g"); err != nil {
				testenv.SkipOrFail(t, "cannot mount a tmpfs (requires root and CAP_SYS_ADMIN): "+err.Error())
			}
			t.Cleanup(func() { unix.Unmount(tmpdir, unix.MNT_DETACH) })

			options := "attach-daemon = exec sleep 90201\nroute = ^/uwsgi uwsgi:" + startStalledUpstream(t) + ",0,0"
			g := startLoadTestNode(t, loadTestSetup{memory: smallNodeMemory, tmpdir: tmpdir, options: options})
			daemons := func() []harness.Process {
				return slices.DeleteFunc(g.node.Cluster.Processes(), func(p harness.Process) bool { return p.Command != "sleep 90201" })
			}
			harness.WaitUntil(t, "the daemon runs", func() bool { return len(daemons()) == 1 })
			before := daemons()

			g.withstand(func(g *loadTestGateway) { fillSpool(g, tt.chunkedPath) })

			if after := daemons(); !slices.Equal(after, before) {
				t.Errorf("the daemon is %v, want %v", after, before)
			}
		})
	}
}

// fillSpool runs slow downloads, and uploads of known and unknown length that become slow near their end.
func fillSpool(g *loadTestGateway, chunkedPath string) {
	const fastPart, slowPart = 50 << 20, 10 << 20
	sized := g.connect(24, overHTTP1, clientDialer)
	chunked := g.connect(24, overHTTP1, clientDialer)
	downloads := g.connect(150, overHTTP1, narrowDialer)

	var progress uploadProgress
	body := func() io.Reader {
		return io.MultiReader(progress.track(zeroBytes(fastPart)), slowUntil(nil, zeroBytes(slowPart)))
	}
	var transfers sync.WaitGroup
	for _, conn := range sized {
		transfers.Go(func() { conn.send("/upload", body(), fastPart+slowPart) })
	}

	for _, conn := range chunked {
		transfers.Go(func() { conn.send(chunkedPath, body(), -1) })
	}
	for _, conn := range downloads {
		transfers.Go(func() { conn.downloadSlowly(nil) })
	}
	progress.awaitStall(2 * time.Second)

	g.expectAnotherClientServed()
	for _, conn := range slices.Concat(sized, chunked, downloads) {
		conn.Close()
	}
	transfers.Wait()
}
