//go:build integration

package overload

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// flood is hostile traffic. Each of its clients connects, runs send, and starts over.
type flood struct {
	name     string
	listener string // the option of the target
	protocol string // to negotiate with TLS; empty means no TLS
	clients  int
	duration time.Duration // the default is floodDuration
	send     func(conn net.Conn)

	fillsListenQueue bool // the kernel drops the connection attempts of other clients too
}

const floodDuration = 12 * time.Second

// floodSendBuffer is the send buffer of the test's own sockets in a flood. The default grows to 4 MiB, so a thousand sockets
// would exhaust the TCP memory of the host, and the kernel would drop the segments of the visitor too.
const floodSendBuffer = 64 << 10

// run floods addr from the given number of source addresses until ctx is done. It returns the number of connections.
func (f flood) run(ctx context.Context, addr string, sources int) int64 {
	var attempts, connections atomic.Int64
	var clients sync.WaitGroup
	for range f.clients {
		clients.Go(func() {
			for ctx.Err() == nil {
				source := firstAttacker + int(attempts.Add(1))%sources
				if f.connect(ctx, addr, source) {
					connections.Add(1)
				} else {
					time.Sleep(100 * time.Millisecond)
				}
			}
		})
	}

	clients.Wait()
	return connections.Load()
}

// connect runs one connection, and reports whether it was established.
func (f flood) connect(ctx context.Context, addr string, source int) bool {
	socket, err := clientDialer(source).DialContext(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	socket.(*net.TCPConn).SetLinger(0) // connections in TIME_WAIT would use up the ports
	socket.(*net.TCPConn).SetWriteBuffer(floodSendBuffer)
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()

	if f.protocol == "" {
		f.send(socket)
		return true
	}

	conn := tls.Client(socket, floodTLSConfig(f.protocol))
	if conn.Handshake() != nil {
		return false
	}
	f.send(conn)
	return true
}

// floodTLSConfig selects the cheapest key exchange, so that the test is not slower than the node.
func floodTLSConfig(protocol string) *tls.Config {
	return &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}, CurvePreferences: []tls.CurveID{tls.X25519}}
}

// sendAndHold returns a function that sends text and waits until the connection is closed.
func sendAndHold(text string) func(net.Conn) {
	data := []byte(text)
	return func(conn net.Conn) {
		if _, err := conn.Write(data); err == nil {
			io.Copy(io.Discard, conn)
		}
	}
}

// sendForever returns a function that repeats text without waiting for the responses.
func sendForever(text string) func(net.Conn) {
	data := bytes.Repeat([]byte(text), 100)
	return func(conn net.Conn) {
		go io.Copy(io.Discard, conn)
		for {
			if _, err := conn.Write(data); err != nil {
				return
			}
		}
	}
}

// rawHTTP2 writes frames to a connection in batches, and discards what it receives.
type rawHTTP2 struct {
	*http2.Framer
	conn       net.Conn
	batch      bytes.Buffer
	lastStream uint32
}

func startRawHTTP2(conn net.Conn, settings ...http2.Setting) *rawHTTP2 {
	go io.Copy(io.Discard, conn)
	c := &rawHTTP2{conn: conn}
	c.Framer = http2.NewFramer(&c.batch, nil)
	c.AllowIllegalWrites = true
	c.batch.WriteString(http2.ClientPreface)
	c.WriteSettings(settings...)
	return c
}

// open starts a request, and returns its stream.
func (r *rawHTTP2) open(block []byte, endStream bool) uint32 {
	r.lastStream = (r.lastStream + 1) | 1
	r.WriteHeaders(http2.HeadersFrameParam{StreamID: r.lastStream, BlockFragment: block, EndStream: endStream, EndHeaders: true})
	return r.lastStream
}

func (r *rawHTTP2) flush() bool {
	_, err := r.batch.WriteTo(r.conn)
	return err == nil
}

// headerBlock encodes a request without using the dynamic table, so that the result can be repeated.
func headerBlock(method, path string, more ...[2]string) []byte {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, f := range append([][2]string{{":method", method}, {":scheme", "https"}, {":path", path}, {":authority", "a"}}, more...) {
		encoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1], Sensitive: true})
	}
	return block.Bytes()
}

// resetPostsWithTrailers returns a function that repeatedly opens 99 POSTs that announce 1,000 trailers, and resets them.
func resetPostsWithTrailers() func(net.Conn) {
	var names []string
	for i := range 1000 {
		names = append(names, fmt.Sprintf("t%d", i))
	}
	block := headerBlock("POST", "/upload", [2]string{"trailer", strings.Join(names, ",")})

	return func(conn net.Conn) {
		c := startRawHTTP2(conn)
		for c.flush() {
			var streams []uint32
			for range 99 {
				streams = append(streams, c.open(block, false))
			}
			c.flush()

			time.Sleep(60 * time.Millisecond)
			for _, id := range streams {
				c.WriteRSTStream(id, http2.ErrCodeCancel)
			}
		}
	}
}

// abandonStalledStream opens a stream with a zero window, sends 60 kB of another header, and disconnects.
func abandonStalledStream() func(net.Conn) {
	get := headerBlock("GET", "/static.png")
	large := headerBlock("GET", "/", [2]string{"a", strings.Repeat("~", 61_000)})

	return func(conn net.Conn) {
		c := startRawHTTP2(conn, http2.Setting{ID: http2.SettingInitialWindowSize})
		next := c.open(get, true) + 2
		c.WriteHeaders(http2.HeadersFrameParam{StreamID: next, BlockFragment: large[:15_000]})
		for start := 15_000; start < 60_000; start += 15_000 {
			c.WriteContinuation(next, false, large[start:start+15_000])
		}
		c.flush()
		time.Sleep(time.Millisecond) // a TCP reset would discard what the node has not read yet
	}
}

// resetStreams returns a function that opens streams and calls end for each at once.
func resetStreams(end func(c *rawHTTP2, stream uint32)) func(net.Conn) {
	block := headerBlock("GET", "/")
	return func(conn net.Conn) {
		c := startRawHTTP2(conn)
		for c.flush() {
			for range 100 {
				end(c, c.open(block, true))
			}
		}
	}
}

// replayClientHello returns a function that sends a recorded ClientHello, and waits for the first byte of the reply.
func replayClientHello() func(net.Conn) {
	client, server := net.Pipe()
	defer server.Close()
	go tls.Client(client, floodTLSConfig(overHTTP1)).Handshake()

	hello := make([]byte, 4096)
	n, _ := server.Read(hello) // cannot fail, because the client writes first
	return func(conn net.Conn) {
		conn.Write(hello[:n])
		conn.Read(make([]byte, 1))
	}
}

// sendUnreadBody sends an endless body to a route that responds without reading it, so the gateway discards it.
func sendUnreadBody(conn net.Conn) {
	_, err := io.WriteString(conn, "POST /fixed HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n\r\n")
	for data := make([]byte, 64<<10); err == nil; {
		_, err = conn.Write(data)
	}
}

var unfinishedHeader = "GET / HTTP/1.1\r\nHost: a\r\nA: " + strings.Repeat("a", 64_000)

// pipelinedRequests is the flood of HTTP/1 requests for the gateway.
func pipelinedRequests() flood {
	return flood{name: "pipelined requests", listener: "http-socket", clients: 1000, send: sendForever("GET /fixed HTTP/1.1\r\nHost: a\r\n\r\n")}
}

// replayedHandshakes is the flood of TLS handshakes for a listener.
func replayedHandshakes(listener string) flood {
	return flood{name: "replayed handshakes", listener: listener, clients: 4000, send: replayClientHello(), fillsListenQueue: true}
}

// gatewayFloods returns inputs that have each ended a node or cost it its lease.
func gatewayFloods() []flood {
	const untilExhausted = 25 * time.Second // a leak needs time
	chunk := "POST /upload HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n200000\r\n" + strings.Repeat("a", 1_100_000)
	cancel := func(c *rawHTTP2, stream uint32) { c.WriteRSTStream(stream, http2.ErrCodeCancel) }
	provoke := func(c *rawHTTP2, stream uint32) { c.WriteWindowUpdate(stream, 0) }

	return []flood{
		{name: "reset posts with trailers", listener: "https", protocol: overHTTP2, clients: 1, duration: untilExhausted, send: resetPostsWithTrailers()},
		{name: "abandoned stalled streams", listener: "https", protocol: overHTTP2, clients: 1, duration: untilExhausted, send: abandonStalledStream()},
		{name: "unfinished headers", listener: "https", protocol: overHTTP1, clients: 4400, duration: untilExhausted, send: sendAndHold(unfinishedHeader)},
		{
			name: "zero windows", listener: "https", protocol: overHTTP2, clients: 4500, duration: untilExhausted,
			send: sendAndHold(string(stalledStreams("/static.png", 3, 0))),
		},
		{name: "unfinished chunked posts", listener: "http-socket", clients: 3000, send: sendAndHold(chunk)},
		{name: "client resets", listener: "https", protocol: overHTTP2, clients: 100, send: resetStreams(cancel)},
		{name: "provoked resets", listener: "https", protocol: overHTTP2, clients: 100, send: resetStreams(provoke)},
		{name: "unread bodies", listener: "https", protocol: overHTTP1, clients: 300, send: sendUnreadBody},
		pipelinedRequests(),
		replayedHandshakes("https"),
	}
}

// serviceFloods returns the corresponding inputs for the other listeners.
func serviceFloods() []flood {
	return []flood{
		replayedHandshakes("api"),
		{name: "pipelined requests", listener: "api", protocol: overHTTP1, clients: 1000, send: sendForever("GET / HTTP/1.1\r\nHost: a\r\n\r\n")},
		{name: "unfinished headers", listener: "api", protocol: overHTTP1, clients: 4400, send: sendAndHold(unfinishedHeader)},
		{name: "pipelined requests", listener: "http-metrics", clients: 32, send: sendForever("GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n")},
		{name: "reconnects", listener: "http-metrics", clients: 1000, send: sendForever("GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n")},
		{name: "reconnects", listener: "stats", clients: 1000, send: sendAndHold("")},
		{name: "pipelined commands", listener: "memcached-socket", clients: 1000, send: sendForever("version\r\n")},
		{name: "unfinished commands", listener: "memcached-socket", clients: 3000, send: sendAndHold("get " + strings.Repeat("k ", 30_000))},
		{name: "unfinished headers", listener: "legion-forward", clients: 4000, send: sendAndHold(unfinishedHeader)},
		{name: "pipelined requests", listener: "legion-forward", clients: 1000, send: sendForever("GET /image.png HTTP/1.1\r\nHost: a\r\n\r\n")},
	}
}
