//go:build integration

package overload

import (
	"cmp"
	"crypto/tls"
	"flag"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/websocket"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

var galleryVisitors = flag.Int("visitors", 0, "run the gallery loads of TestOrdinaryLoadsFailNoRequest with this `number` of visitors")

// TestOrdinaryLoadsFailNoRequest checks that legitimate clients reach none of the gateway's bounds. nginx is the control:
// if it fails too, the fault is in the load or the machine.
func TestOrdinaryLoadsFailNoRequest(t *testing.T) {
	visitors := func(n int) int { return cmp.Or(*galleryVisitors, n) }
	const twoSlots = "limit = name=slots,key=all,concurrency=2,wait=20s\nroute = ^/upload limit:slots"

	for _, tt := range []struct {
		name      string
		setup     loadTestSetup
		load      func(*loadTestGateway)
		noControl bool
	}{
		{name: "gallery", load: galleryLoad(visitors(32), "/image.png")},
		{name: "gallery in Chromium", load: chromiumGalleryLoad(visitors(32))},
		{name: "gallery at capacity of 2 GiB", load: galleryLoad(visitors(60), "/image.png")},
		{name: "gallery at capacity of 1 GiB", setup: loadTestSetup{memory: 1 << 30}, load: galleryLoad(visitors(30), "/image.png")},
		{name: "gallery of static files", load: galleryLoad(visitors(60), "/static.png")},
		{name: "multiplexed uploads", setup: loadTestSetup{wsgi: "gunicorn"}, load: loadMultiplexedUploads},
		{name: "queued uploads", setup: loadTestSetup{wsgi: "gunicorn", options: twoSlots}, load: loadQueuedUploads, noControl: true},
		{name: "gRPC call beside a blocked stream", load: loadCallBesideBlockedStream, noControl: true},
		{name: "slow uploads", setup: loadTestSetup{wsgi: "gunicorn"}, load: loadSlowUploads},
		{name: "paused upload", setup: loadTestSetup{wsgi: "uwsgi"}, load: loadPausedUpload},
		// Even root cannot create a file in /proc. nginx cannot accept an upload without its temporary directory.
		{name: "paused upload with unwritable TMPDIR", setup: loadTestSetup{wsgi: "uwsgi", tmpdir: "/proc"}, load: loadPausedUpload, noControl: true},
		{name: "album uploads", load: loadAlbumUploads},
		{name: "WebSockets", load: loadWebSockets},
		{name: "direct event streams", load: loadDirectEventStreams},
		{name: "multiplexed event streams", load: loadMultiplexedEventStreams},
		{name: "idle connections and a burst", load: loadIdleConnectionsAndBurst},
		{name: "busy clients behind a proxy", load: loadBusyClientsBehindProxy},
		{name: "slow downloads", load: loadSlowDownloads},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Run("cohort", func(t *testing.T) {
				g := startLoadTestNode(t, tt.setup)
				g.measure(tt.load)
				g.expectNoOverload()
			})

			if !tt.noControl {
				t.Run("nginx", func(t *testing.T) { startLoadTestNginx(t, tt.setup).measure(tt.load) })
			}
		})
	}

	t.Run("256 MiB", func(t *testing.T) { runSmallNodeLoads(t, 256<<20) })
	t.Run("512 MiB", func(t *testing.T) { runSmallNodeLoads(t, 512<<20) })
}

// loadMultiplexedUploads sends more uploads on one connection than there are workers. They cannot finish before another
// client has been served.
func loadMultiplexedUploads(g *loadTestGateway) {
	const size = 10_000_000
	conn := g.connect(1, overHTTP2, clientDialer)[0]
	probe := sync.OnceFunc(g.expectAnotherClientServed)

	g.atOnce("uploads", 4, func(int) error { return conn.post("/upload", pausedBody(size, probe), size) })
	probe() // a failed upload does not wait for its body
}

// loadQueuedUploads sends more uploads on one connection than there are slots. The pause lets the waiting uploads fill
// their windows before the admitted ones finish.
func loadQueuedUploads(g *loadTestGateway) {
	const size = 1_000_000
	conn := g.connect(1, overHTTP2, clientDialer)[0]
	pause := func() { time.Sleep(200 * time.Millisecond) }

	g.atOnce("uploads", 4, func(int) error { return conn.post("/upload", pausedBody(size, pause), size) })
}

// loadCallBesideBlockedStream makes a unary call on a connection with a client stream that the upstream reads only
// afterwards. The gateway does not parse gRPC messages, so the bodies are zeros.
func loadCallBesideBlockedStream(g *loadTestGateway) {
	const streamSize, callSize = 20_000_000, 10_000
	conn := g.connect(1, overHTTP2, clientDialer)[0]

	var progress uploadProgress
	stream := make(chan error, 1)
	go func() { stream <- conn.post("/grpc/Stream", progress.track(zeroBytes(streamSize)), streamSize) }()
	progress.awaitStall(500 * time.Millisecond)

	unblock := time.AfterFunc(10*time.Second, func() { close(g.app.release) })
	if err := conn.post("/grpc/Unary", zeroBytes(callSize), callSize); err != nil {
		g.t.Errorf("the unary call failed: %v", err)
	}

	if unblock.Stop() {
		close(g.app.release)
	} else {
		g.t.Error("the unary call waited until the upstream read the stream")
	}

	if err := <-stream; err != nil {
		g.t.Errorf("the stream failed: %v", err)
	}
}

// loadSlowUploads sends one slow upload per worker. Except in the long tier, they speed up when another client has been
// served.
func loadSlowUploads(g *loadTestGateway) {
	const size = 4_000_000
	conns := g.connect(2, overHTTP1, clientDialer)

	fast := make(chan struct{})
	var uploads sync.WaitGroup
	uploads.Go(func() {
		g.atOnce("uploads", len(conns), func(i int) error { return conns[i].post("/upload", slowUntil(fast, zeroBytes(size)), size) })
	})
	time.Sleep(2 * time.Second) // the bodies exceed what the gateway keeps in memory

	g.expectAnotherClientServed()
	if !harness.IsLong(g.t) {
		close(fast)
	}
	uploads.Wait()
}

// loadPausedUpload pauses for longer than uWSGI's default socket timeout of 4 s.
func loadPausedUpload(g *loadTestGateway) {
	const size = 200_000
	conn := g.connect(1, overHTTP1, clientDialer)[0]
	pause := func() { time.Sleep(5 * time.Second) }

	if err := conn.post("/upload", pausedBody(size, pause), size); err != nil {
		g.t.Errorf("the upload failed: %v", err)
	}
}

func loadAlbumUploads(g *loadTestGateway) {
	const size = 600_000
	clients := g.scaled(10)
	conns := g.connect(clients, overHTTP2, clientDialer)

	g.atOnce("uploads", clients*80, func(i int) error { return conns[i%clients].post("/upload", zeroBytes(size), size) })
}

func loadWebSockets(g *loadTestGateway) {
	g.keepWebSockets(g.scaled(4000), g.expectAnotherClientServed)
}

// keepWebSockets opens n WebSockets, calls during, and checks that every one has survived.
func (g *loadTestGateway) keepWebSockets(n int, during func()) {
	sockets := make([]*websocket.Conn, n)
	g.rampUp("handshakes", len(sockets), func(i int) error {
		config, err := websocket.NewConfig("wss://"+g.addr+"/socket", "https://example.com")
		if err != nil {
			return err
		}
		config.Dialer = clientDialer(i)
		config.TlsConfig = &tls.Config{InsecureSkipVerify: true}

		sockets[i], err = config.DialContext(g.t.Context())
		if err != nil {
			return err
		}
		g.t.Cleanup(func() { sockets[i].Close() })
		return sockets[i].SetDeadline(time.Now().Add(harness.WaitTimeout))
	})

	during()

	g.atOnce("WebSockets", len(sockets), func(i int) error {
		const message = "hello"
		if _, err := io.WriteString(sockets[i], message); err != nil {
			return err
		}
		return compareBody(io.NopCloser(io.LimitReader(sockets[i], int64(len(message)))), message)
	})
}

// holdEventStreams opens perConn streams on each connection, calls during, and checks that every stream has survived.
func (g *loadTestGateway) holdEventStreams(conns []loadTestConn, perConn int, during func()) {
	streams := make([]io.ReadCloser, len(conns)*perConn)
	g.rampUp("requests for event streams", len(streams), func(i int) (err error) {
		streams[i], err = conns[i/perConn].send("/events", nil, 0)
		return err
	})

	during()

	close(g.app.release)
	g.atOnce("event streams", len(streams), func(i int) error { return compareBody(streams[i], "data: first\n\ndata: last\n\n") })
}

func loadDirectEventStreams(g *loadTestGateway) {
	g.holdEventStreams(g.connect(g.scaled(4000), overHTTP2, clientDialer), 1, g.expectAnotherClientServed)
}

// loadMultiplexedEventStreams acts as an HTTP/2 proxy in front of the gateway: it has one address, and fills each connection.
func loadMultiplexedEventStreams(g *loadTestGateway) {
	proxy := func(int) *net.Dialer { return clientDialer(0) }
	g.holdEventStreams(g.connect(g.scaled(40), overHTTP2, proxy), 100, g.expectAnotherClientServed)
}

func loadIdleConnectionsAndBurst(g *loadTestGateway) {
	idle := g.connect(g.scaled(2000), overHTTP2, clientDialer)
	idle = append(idle, g.connect(g.scaled(2000), overHTTP1, clientDialer)...)

	g.atOnce("new connections", g.scaled(1000), func(i int) error {
		_, err := dialLoadTestConn(g.t, clientDialer(len(idle)+i), g.addr, overHTTP2, harness.WaitTimeout)
		return err
	})

	g.rampUp("requests on idle connections", len(idle), func(i int) error { return idle[i].get("/", "0") })
}

// loadBusyClientsBehindProxy sends requests without pause on many connections from one address.
func loadBusyClientsBehindProxy(g *loadTestGateway) {
	proxy := func(int) *net.Dialer { return clientDialer(0) }
	conns := g.connect(g.scaled(5000), overHTTP1, proxy)

	end := time.Now().Add(10 * time.Second)
	g.atOnce("clients", len(conns), func(i int) error {
		for time.Now().Before(end) {
			if err := conns[i].get("/", "0"); err != nil {
				return err
			}
		}
		return nil
	})
}

// loadSlowDownloads requests more than the spool can hold, except on a small node. The downloads stay slow for long enough
// that the gateway can fill the spool and consider a client stalled.
func loadSlowDownloads(g *loadTestGateway) {
	conns := g.connect(g.scaled(200), overHTTP1, narrowDialer)

	fast := make(chan struct{})
	var downloads sync.WaitGroup
	downloads.Go(func() {
		g.atOnce("downloads", len(conns), func(i int) error { return conns[i].downloadSlowly(fast) })
	})
	time.Sleep(8 * time.Second)

	g.expectAnotherClientServed()
	close(fast)
	downloads.Wait()
}

func (c loadTestConn) downloadSlowly(fast <-chan struct{}) error {
	body, err := c.send("/download", nil, 0)
	if err != nil {
		return err
	}
	defer body.Close()

	_, err = io.CopyN(io.Discard, slowUntil(fast, body), downloadSize)
	return err
}
