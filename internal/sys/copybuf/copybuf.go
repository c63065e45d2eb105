// Package copybuf pools the buffers with which response bodies are copied to clients.
package copybuf

import "sync"

// The sizes of the buffers, in bytes. A browser can block a hundred HTTP/2 streams, each of which then holds its buffer.
const (
	http1Size = 32 << 10
	HTTP2Size = 16 << 10 // one frame
)

// Pool holds buffers of one size. It is safe for concurrent use.
type Pool struct {
	size int
	free sync.Pool
}

var (
	http1Pool = Pool{size: http1Size}
	http2Pool = Pool{size: HTTP2Size}
)

// For returns the pool for a client with the given major version of HTTP.
func For(protoMajor int) *Pool {
	if protoMajor > 1 {
		return &http2Pool
	}
	return &http1Pool
}

// Get returns a buffer with arbitrary contents.
func (p *Pool) Get() *[]byte {
	if buf, ok := p.free.Get().(*[]byte); ok {
		return buf
	}

	buf := make([]byte, p.size)
	return &buf
}

// Put returns a buffer of Get, which the caller must not use again.
func (p *Pool) Put(buf *[]byte) { p.free.Put(buf) }
