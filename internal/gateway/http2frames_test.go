//go:build integration

package gateway

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

const (
	framePriority = 2
	framePing     = 6
	frameUnknown  = 0xf0

	settingTableSize     = 1
	settingMaxStreams    = 3
	settingInitialWindow = 4
	settingMaxFrameSize  = 5
	settingMaxHeaderList = 6
)

func uint32Field(n uint32) string { return string(binary.BigEndian.AppendUint32(nil, n)) }

func setting(id byte, value uint32) string { return string([]byte{0, id}) + uint32Field(value) }

// frameGenerator produces a random sequence of frames that a client may send.
type frameGenerator struct {
	*rand.Rand
	streams   []uint32        // every stream that was opened
	uploading map[uint32]bool // the client has not ended the stream
	reset     map[uint32]bool
}

func (g *frameGenerator) pick(values ...uint32) uint32 { return values[g.IntN(len(values))] }

func (g *frameGenerator) request() []byte {
	id := uint32(2*len(g.streams) + 1)
	g.streams = append(g.streams, id)

	switch g.IntN(3) {
	case 0:
		g.uploading[id] = true
		return frame(frameHeaders, endHeaders, id, postHeaders)
	case 1:
		cut := g.IntN(len(getHeaders))
		return slices.Concat(frame(frameHeaders, endStream, id, getHeaders[:cut]), frame(frameContinuation, endHeaders, id, getHeaders[cut:]))
	default:
		return frame(frameHeaders, endStream|endHeaders|flagPadded, id, "\x01"+getHeaders+"\x00")
	}
}

func (g *frameGenerator) next() []byte {
	if len(g.streams) == 0 || g.IntN(6) == 0 {
		return g.request()
	}

	id := g.pick(g.streams[max(len(g.streams)-4, 0):]...)
	switch n := g.IntN(12); {
	case n == 0:
		return frame(frameSettings, 0, 0, setting(settingInitialWindow, g.pick(0, 100, 1<<20))+setting(settingMaxFrameSize, g.pick(1<<14, 1<<20)))
	case n == 1:
		return frame(framePing, 0, 0, "12345678")
	case n == 2:
		return frame(framePriority, 0, id, uint32Field(0)+"\x10")
	case n == 3:
		return frame(frameUnknown, 0, 0, "ignored")
	case n == 4 && !g.reset[id]:
		return frame(frameWindowUpdate, 0, g.pick(0, id), uint32Field(g.pick(1, 1<<16)))
	case n == 5 && !g.reset[id]:
		g.reset[id] = true
		g.uploading[id] = false
		return frame(frameReset, 0, id, uint32Field(8))
	case n == 6 && g.uploading[id]:
		return frame(frameData, 0, id, strings.Repeat("b", g.IntN(100)))
	case n == 7 && g.uploading[id]:
		g.uploading[id] = false
		return frame(frameHeaders, endStream|endHeaders, id, "\x00\x01t\x01v") // trailers
	default:
		return frame(frameSettings, 0, 0, setting(settingTableSize, g.pick(0, 100, hpackTableSize)))
	}
}

// finish returns the frames that allow every response to complete, and then ends the connection gracefully.
func (g *frameGenerator) finish() [][]byte {
	var frames [][]byte
	for _, id := range g.streams {
		if g.uploading[id] {
			frames = append(frames, frame(frameData, endStream, id, ""))
		}
	}
	return append(frames, frame(frameSettings, 0, 0, setting(settingInitialWindow, 1<<20)),
		frame(frameWindowUpdate, 0, 0, uint32Field(1<<24)), frame(frameGoAway, 0, 0, uint32Field(0)+uint32Field(0)))
}

// Every stream that the client does not reset completes. The test is meant for the race detector: the server reads these
// frames while another goroutine writes responses.
func TestHTTP2SurvivesRandomFrames(t *testing.T) {
	var serial atomic.Int64
	a, _, addr := startTLS(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
		for i := range 30 { // new values keep the HPACK table changing
			w.Header().Set(fmt.Sprint("X-", i), fmt.Sprint(serial.Add(1)))
		}

		w.Write(make([]byte, 5000))
		io.Copy(io.Discard, r.Body)
		w.Header().Set(http.TrailerPrefix+"X-End", fmt.Sprint(serial.Add(1)))
	})

	for seed := range 30 {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			h := dialRawH2(t, a, addr, "", "h2")
			g := frameGenerator{Rand: rand.New(rand.NewPCG(uint64(seed), 0)), uploading: map[uint32]bool{}, reset: map[uint32]bool{}}
			var frames [][]byte
			for len(g.streams) < maxConcurrentStreams {
				frames = append(frames, g.next())
			}

			sent := make(chan struct{})
			defer func() { <-sent }()
			go func() {
				defer close(sent)
				for _, f := range append(frames, g.finish()...) {
					h.Write(f) // after an error, streams stay incomplete
				}
			}()

			pending := slices.DeleteFunc(slices.Clone(g.streams), func(id uint32) bool { return g.reset[id] })
			var in frameScanner
			buf := make([]byte, 16<<10)
			for len(pending) > 0 {
				n, err := h.Read(buf)
				if n == 0 {
					t.Fatalf("streams %v are incomplete: %v", pending, err)
				}

				in.scan(buf[:n], func([]byte, int, bool) {
					if in.kind() == frameHeaders && in.has(endStream) {
						pending = slices.DeleteFunc(pending, func(id uint32) bool { return id == in.stream() })
					}
				})
			}
		})
	}
}

func TestHTTP2AnnouncesConfiguredLimits(t *testing.T) {
	a, _, addr := startTLS(t, Config{MaxHeaderBytes: 8000}, http.NotFound)
	h := dialRawH2(t, a, addr, "", "h2")

	_, settings, _ := h.next(frameSettings)
	for id, want := range map[byte]uint32{
		settingTableSize:     hpackTableSize,
		settingMaxStreams:    maxConcurrentStreams,
		settingInitialWindow: minHTTP2StreamWindow,
		settingMaxFrameSize:  http2MaxFrameSize,
		settingMaxHeaderList: 8000 + 10*32, // the server adds the overhead of ten fields
	} {
		if !strings.Contains(string(settings), setting(id, want)) {
			t.Errorf("SETTINGS = %x, want %d for setting %d", settings, want, id)
		}
	}
}

func TestHTTP2WindowsFollowMemory(t *testing.T) {
	for memoryMiB, window := range map[int64]uint32{256: 256 << 10, 2048: 256 << 10, 3072: 384 << 10, 8192: 1 << 20, 65536: 1 << 20} {
		a, _, addr := startTLS(t, Config{Memory: memoryMiB << 20}, http.NotFound)
		h := dialRawH2(t, a, addr, "", "h2")

		if _, settings, _ := h.next(frameSettings); !strings.Contains(string(settings), setting(settingInitialWindow, window)) {
			t.Errorf("%d MiB: SETTINGS = %x, want a window of %d", memoryMiB, settings, window)
		}

		connWindow := maxConcurrentStreams * window
		if _, increment, _ := h.next(frameWindowUpdate); string(increment) != uint32Field(connWindow-65535) {
			t.Errorf("%d MiB: first WINDOW_UPDATE = %x, want a window of %d", memoryMiB, increment, connWindow)
		}
	}
}

// serveWithChangingTableSize is an h2c server that sends a new table size with each response.
func serveWithChangingTableSize(c net.Conn) {
	io.CopyN(io.Discard, c, int64(len(http2Preface)))
	c.Write(frame(frameSettings, 0, 0, ""))

	var in frameScanner
	var size uint32
	buf := make([]byte, 16<<10)
	for {
		n, err := c.Read(buf)
		if err != nil {
			return
		}

		in.scan(buf[:n], func(_ []byte, _ int, last bool) {
			if last && in.kind() == frameHeaders {
				size = hpackTableSize - size
				c.Write(frame(frameHeaders, endStream|endHeaders, in.stream(), "\x88"))
				c.Write(frame(frameSettings, 0, 0, setting(settingTableSize, size)))
			}
		})
	}
}

// The test is meant for the race detector.
func TestHTTP2UpstreamMayChangeTableSize(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	var upstream sync.WaitGroup
	defer upstream.Wait()
	defer l.Close()

	upstream.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			upstream.Go(func() { serveWithChangingTableSize(c) })
		}
	})

	site, _ := newSite(t, loopbackConfig(), "route-run = proxy:h2c://"+l.Addr().String())
	_, addr := start(t, loopbackConfig(), site)
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			for i := range 30 {
				got := rawRequest(t, "tcp", addr, fmt.Sprintf("GET /%d HTTP/1.0\r\nHost: site\r\n\r\n", i))
				if !strings.HasPrefix(got, "HTTP/1.0 200") {
					t.Errorf("got %.40q, want 200", got)
				}
			}
		})
	}
	clients.Wait()
}
