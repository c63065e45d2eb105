//go:build integration

package overload

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-rod/rod"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/headless"
)

const galleryImages = 80

// sharedLink is a TCP relay to a gateway. Its connections have distinct source addresses, and share the bandwidth toward
// the clients.
type sharedLink struct {
	addr  string
	conns atomic.Int64
	rate  atomic.Int64 // bytes per second; 0 is unlimited

	mu        sync.Mutex
	busyUntil time.Time
}

func startSharedLink(g *loadTestGateway) *sharedLink {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		g.t.Fatal(err)
	}
	l := &sharedLink{addr: listener.Addr().String()}

	var relays sync.WaitGroup
	relays.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			relays.Go(func() { l.relay(g.t.Context(), client, g.addr) })
		}
	})
	g.t.Cleanup(func() {
		listener.Close()
		relays.Wait()
	})
	return l
}

func (l *sharedLink) relay(ctx context.Context, client net.Conn, addr string) {
	var requests sync.WaitGroup
	defer requests.Wait()
	defer client.Close()
	context.AfterFunc(ctx, func() { client.Close() })

	number := l.conns.Add(1)
	server, err := narrowDialer(int(number)).DialContext(ctx, "tcp", addr)
	if err != nil {
		return // the client reports the closed connection
	}

	requests.Go(func() {
		io.Copy(server, client)
		server.Close()
	})

	io.Copy(client, readFunc(func(p []byte) (int, error) {
		n, err := server.Read(p[:min(len(p), 16<<10)])
		time.Sleep(l.reserve(n))
		return n, err
	}))
}

// reserve queues n bytes, and returns the time until they have crossed the link.
func (l *sharedLink) reserve(n int) time.Duration {
	rate := l.rate.Load()
	if rate == 0 {
		return 0
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	delay := max(time.Until(l.busyUntil), 0) + time.Duration(n)*time.Second/time.Duration(rate)
	l.busyUntil = time.Now().Add(delay)
	return delay
}

// saturate runs load on a slow link until 3 s after requested reports that all images are requested. Nearly all
// responses are then blocked at once, whatever the speed of the machine. The rest is transferred at full speed.
func (l *sharedLink) saturate(visitors int, requested func() bool, load func()) {
	const bytesPerVisitorSecond = 30_000
	l.rate.Store(int64(visitors) * bytesPerVisitorSecond)
	var loading sync.WaitGroup
	loading.Go(load)

	deadline := time.Now().Add(15 * time.Second) // a failed request may never arrive
	for !requested() && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond)
	}
	time.Sleep(3 * time.Second)

	l.rate.Store(0)
	loading.Wait()
}

// connectThrough opens n HTTP/2 connections across link.
func (g *loadTestGateway) connectThrough(link *sharedLink, n int) []loadTestConn {
	g.t.Helper()
	conns := make([]loadTestConn, n)
	g.rampUp("connections", n, func(i int) (err error) {
		conns[i], err = dialLoadTestConn(g.t, &net.Dialer{}, link.addr, overHTTP2, harness.WaitTimeout)
		return err
	})
	return conns
}

// galleryLoad returns a load in which each visitor requests all images at once, on one HTTP/2 connection.
func galleryLoad(visitors int, path string) func(*loadTestGateway) {
	return func(g *loadTestGateway) {
		link := startSharedLink(g)
		conns := g.connectThrough(link, visitors)

		total := visitors * galleryImages
		want := string(g.app.image)
		requested := func() bool { return path == "/static.png" || g.app.imageRequests.Load() >= int64(total) }
		link.saturate(visitors, requested, func() {
			g.atOnce("images", total, func(i int) error { return conns[i%visitors].get(fmt.Sprint(path, "?", i), want) })
		})
	}
}

// loadImagesScript adds n images to a page, and returns how many of them are broken.
const loadImagesScript = `async n => {
	const results = await Promise.all(Array.from({length: n}, (_, i) => new Promise(resolve => {
		const image = new Image();
		image.onload = () => resolve(true);
		image.onerror = () => resolve(false);
		image.src = "/image.png?" + i;
		document.body.append(image);
	})));
	return results.filter(loaded => !loaded).length;
}`

// chromiumGalleryLoad is like galleryLoad, but each visitor is an isolated context of Chromium.
func chromiumGalleryLoad(visitors int) func(*loadTestGateway) {
	return func(g *loadTestGateway) {
		link := startSharedLink(g)
		chromium := headless.Start(g.t).Page.Browser().MustIgnoreCertErrors(true)
		pages := make([]*rod.Page, visitors)
		for i := range pages {
			pages[i] = chromium.MustIncognito().MustPage("https://" + link.addr + "/gallery").MustWaitLoad()
		}

		if n := link.conns.Load(); n < int64(visitors) {
			g.t.Fatalf("%d visitors opened only %d connections", visitors, n)
		}

		var broken atomic.Int64
		var arrived int64
		total := int64(visitors * galleryImages)
		requested := func() bool {
			arrived = g.app.imageRequests.Load()
			return arrived >= total
		}

		link.saturate(visitors, requested, func() {
			g.atOnce("pages", visitors, func(i int) error {
				result, err := pages[i].Timeout(harness.WaitTimeout).Eval(loadImagesScript, galleryImages)
				if err != nil {
					return err
				}
				broken.Add(int64(result.Value.Int()))
				return nil
			})
		})

		g.t.Logf("%d requests arrived while the link was saturated", arrived)
		if n := broken.Load(); n > 0 {
			g.t.Errorf("%d of %d images are broken", n, total)
		}
	}
}
