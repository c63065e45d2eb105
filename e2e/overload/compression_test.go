//go:build integration

package overload

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/headless"
)

// fetchAssetsScript fetches n assets at once, and counts those that are complete and those that were compressed.
const fetchAssetsScript = `async (n, size) => {
	const counts = {complete: 0, compressed: 0};
	await Promise.allSettled(Array.from({length: n}, async (_, i) => {
		const response = await fetch("/asset.js?" + i);
		const text = await response.text();
		counts.complete += text.length == size;
		counts.compressed += response.headers.has("Content-Encoding");
	}));
	return counts;
}`

func TestSmallNodeServesCompressedAssetsBesideWebSockets(t *testing.T) {
	t.Run("empty cache", func(t *testing.T) { testCompressedAssets(t, 0) })
	t.Run("cache of 100 MB", func(t *testing.T) { testCompressedAssets(t, 333) })
}

func testCompressedAssets(t *testing.T, cachedPages int) {
	const assets, size = 60, 300_000
	var script []byte
	for len(script) < size {
		script = fmt.Appendf(script, "var v%x = %d;\n", rand.Uint32(), rand.Uint32())
	}

	var requests atomic.Int64
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Cache-Control", "public") // the clients send a cookie
		w.Header().Set("Content-Type", "text/javascript")
		w.Write(script[:size])
	}))
	t.Cleanup(upstream.Close)

	options := `cache2 = name=pages,items=2000,blocksize=400000,maxbytes=120000000,scope=node
route = ^/page cache:key=${REQUEST_URI},name=pages,content_type=text/javascript
route = ^/page cachestore:key=${REQUEST_URI},name=pages
route = ^/asset compress:
route = ^/(asset|page) proxy:` + upstream.Listener.Addr().String()
	g := startLoadTestNode(t, loadTestSetup{memory: 256 << 20, options: options})

	crawler := g.connect(1, overHTTP1, clientDialer)[0]
	for i := range cachedPages {
		if err := crawler.get(fmt.Sprint("/page/", i), string(script[:size])); err != nil {
			t.Fatal(err)
		}
	}
	requests.Store(0)

	link := startSharedLink(g)
	page := headless.Start(t).Page.Browser().MustIgnoreCertErrors(true).MustPage("https://" + link.addr + "/gallery").MustWaitLoad()

	loadAssets := func() {
		result, err := page.Timeout(harness.WaitTimeout).Eval(fetchAssetsScript, assets, size)
		if err != nil {
			t.Error(err)
			return
		}

		complete := result.Value.Get("complete").Int()
		compressed := result.Value.Get("compressed").Int()
		if complete != assets || compressed == 0 {
			t.Errorf("%d assets are complete and %d were compressed, want %d and at least one", complete, compressed, assets)
		}
	}
	requested := func() bool { return requests.Load() >= assets }

	g.measure(func(g *loadTestGateway) {
		g.keepWebSockets(300, func() { link.saturate(1, requested, loadAssets) })
	})
	g.expectNoOverload()
}
