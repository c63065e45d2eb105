//go:build integration

// Package headless drives a headless Chromium.
package headless

import (
	"bytes"
	"cmp"
	"fmt"
	"image"
	"image/color"
	"image/png"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-rod/rod"
	"github.com/go-rod/rod/lib/launcher"
	"github.com/go-rod/rod/lib/proto"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// Browser is one tab of a headless Chromium. Its methods fail the test on an error.
type Browser struct {
	T    *testing.T
	Page *rod.Page

	mu     sync.Mutex
	errors []ConsoleError
}

// ConsoleError is an error in the console: an exception, a violation of the content security policy or a failed request.
type ConsoleError struct{ Source, text string }

// Start starts a browser that reaches only loopback addresses, until the test ends.
func Start(t *testing.T) *Browser {
	t.Helper()
	l := launcher.New().Bin(testenv.RequireProgram(t, "chromium")).Leakless(false).NoSandbox(true).UserDataDir(t.TempDir()).
		Set("disable-gpu").Set("no-proxy-server").Set("hide-scrollbars").Set("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.*")
	url, err := l.Launch()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		l.Kill()
		l.Cleanup()
	})

	chromium := rod.New().Context(t.Context()).ControlURL(url).NoDefaultDevice().WithPanic(func(err any) { t.Fatal(err) }).MustConnect()
	b := &Browser{T: t, Page: chromium.MustPage()}
	record := func(source, text string) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.errors = append(b.errors, ConsoleError{source, text})
	}

	var listener sync.WaitGroup
	t.Cleanup(listener.Wait)
	listener.Go(b.Page.EachEvent(func(e *proto.LogEntryAdded) {
		// Chromium cancels its requests when the host gains or loses a network interface, as it does in other tests.
		if e.Entry.Level == proto.LogLogEntryLevelError && !strings.Contains(e.Entry.Text, "net::ERR_NETWORK_CHANGED") {
			record(string(e.Entry.Source), e.Entry.Text+" "+e.Entry.URL)
		}
	}, func(e *proto.RuntimeConsoleAPICalled) {
		if e.Type == proto.RuntimeConsoleAPICalledTypeError && len(e.Args) > 0 {
			record("console", cmp.Or(e.Args[0].Description, e.Args[0].Value.String()))
		}
	}, func(e *proto.RuntimeExceptionThrown) {
		record("exception", fmt.Sprint(e.ExceptionDetails.Text, e.ExceptionDetails.Exception))
	}))

	b.Emulate(1280, "light")
	return b
}

// TakeErrors returns the errors since the previous call.
func (b *Browser) TakeErrors() (all []ConsoleError) {
	b.mu.Lock()
	defer b.mu.Unlock()
	all, b.errors = b.errors, nil
	return all
}

// Emulate sets the width of the window and the preferred color scheme.
func (b *Browser) Emulate(width int, scheme string) {
	b.Page.MustSetViewport(width, 800, 1, false)
	media := proto.EmulationSetEmulatedMedia{Features: []*proto.EmulationMediaFeature{{Name: "prefers-color-scheme", Value: scheme}}}
	if err := media.Call(b.Page); err != nil {
		b.T.Fatal(err)
	}
}

// Count returns the number of elements that match selector, visible or not.
func (b *Browser) Count(selector string) int {
	return b.Page.MustEval(`s => document.querySelectorAll(s).length`, selector).Int()
}

// Await waits until a visible element matches selector and contains text, and returns it.
func (b *Browser) Await(selector, text string) *rod.Element {
	b.T.Helper()
	const find = `(s, text) => [...document.querySelectorAll(s)].find(e => e.checkVisibility() && e.textContent.includes(text)) ?? null`
	e, err := b.Page.Timeout(harness.WaitTimeout).ElementByJS(rod.Eval(find, selector, text))
	if err != nil {
		b.T.Fatalf("wait for %s with the text %q: %v\nerrors: %q\npage: %s", selector, text, err, b.TakeErrors(), b.Page.MustEval(`() => document.body.innerText`).Str())
	}
	return e
}

// Click waits for an element and clicks it with the mouse.
func (b *Browser) Click(selector string) {
	b.T.Helper()
	b.Await(selector, "").MustClick()
}

// Screenshot returns a PNG image of the whole page. It has only the 256 most frequent colors, which makes it much smaller.
func (b *Browser) Screenshot() []byte {
	b.T.Helper()
	time.Sleep(500 * time.Millisecond) // transitions end and charts are redrawn
	full, err := png.Decode(bytes.NewReader(b.Page.MustScreenshotFullPage()))
	if err != nil {
		b.T.Fatal(err)
	}

	bounds, frequency := full.Bounds(), map[color.RGBA]int{}
	pixels := make([]color.RGBA, 0, bounds.Dx()*bounds.Dy())
	for y := range bounds.Dy() {
		for x := range bounds.Dx() {
			c := color.RGBAModel.Convert(full.At(x, y)).(color.RGBA)
			pixels = append(pixels, c)
			frequency[c]++
		}
	}

	small, index := image.NewPaletted(bounds, nil), map[color.RGBA]uint8{}
	for _, c := range slices.SortedFunc(maps.Keys(frequency), func(a, b color.RGBA) int { return frequency[b] - frequency[a] }) {
		if len(small.Palette) < 256 {
			small.Palette = append(small.Palette, c)
		}
		index[c] = uint8(small.Palette.Index(c))
	}

	for i, c := range pixels {
		small.Pix[i] = index[c]
	}
	var out bytes.Buffer
	if err := (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&out, small); err != nil {
		b.T.Fatal(err)
	}
	return out.Bytes()
}
