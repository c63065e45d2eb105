package transform

import (
	"context"
	"errors"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/sys/copybuf"
)

// A static file is compressed into memory and then sent, so a slow client holds only the result and no encoder. Clients can
// request files at no cost, so the CPU time, the encoders and the results each have a limit. Beyond any of them, a file is sent
// as it is.
const (
	fileBytesPerCore = 8 << 20  // input per second; brotli, the slowest coding, needs about a quarter of a core for it
	maxFileCores     = 4        // cores that count, so that fileEncoders keep up with the rate
	fileBurst        = 64 << 20 // input that is accepted at once, in bytes
	minFileCost      = 32 << 10 // bytes charged for a smaller file, because resetting an encoder takes time too

	fileEncoders   = 2               // files that are compressed at a time
	maxEncoderWait = 3 * time.Second // enough for the encoders to process a burst
)

// fileLimiter limits the CPU time and the encoders for static files. It is safe for concurrent use.
type fileLimiter struct {
	busy    chan struct{} // has an element for each encoder in use
	stalled atomic.Bool   // a wait has timed out, and no encoder was released since

	mu        sync.Mutex
	paidUntil time.Time // when the whole burst is available again
	warnings  clock.Throttle
}

func newFileLimiter() *fileLimiter { return &fileLimiter{busy: make(chan struct{}, fileEncoders)} }

// charge debits a file of size bytes from the rate, and reports whether the rate allows it.
func (l *fileLimiter) charge(size int64) bool {
	rate := time.Duration(fileBytesPerCore * min(runtime.GOMAXPROCS(0), maxFileCores))
	cost := time.Duration(max(size, minFileCost)) * time.Second / rate

	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	debt := max(l.paidUntil.Sub(now), 0) + cost
	if debt > fileBurst*time.Second/rate {
		return false
	}

	l.paidUntil = now.Add(debt)
	return true
}

// acquire waits for an encoder, and reports whether it got one. Reads from a hung file system can hold all encoders
// indefinitely. After one wait has timed out, requests therefore do not wait until an encoder has been released.
func (l *fileLimiter) acquire(ctx context.Context) bool {
	select {
	case l.busy <- struct{}{}:
		return true
	default:
	}
	if l.stalled.Load() {
		return false
	}

	timeout := time.NewTimer(maxEncoderWait)
	defer timeout.Stop()
	select {
	case l.busy <- struct{}{}:
		return true
	case <-timeout.C:
		l.stalled.Store(true)
	case <-ctx.Done():
	}
	return false
}

func (l *fileLimiter) release() {
	l.stalled.Store(false)
	<-l.busy
}

func (l *fileLimiter) shouldWarn() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.warnings.Allow(time.Minute)
}

// errFileLimit means that a limit for the compression of static files was reached.
var errFileLimit = errors.New("limit for compressing static files reached")

// fileBuffer holds a compressed file. Its capacity counts against the memory of the encoders until it is released.
type fileBuffer struct {
	available int64 // see maxEncoders
	body      []byte
	overLimit bool
}

func (b *fileBuffer) Write(p []byte) (int, error) {
	grown := slices.Grow(b.body, len(p))
	if !encoders.reserveFileBytes(b.available, int64(cap(grown)-cap(b.body))) {
		b.overLimit = true
		return 0, errFileLimit
	}

	b.body = append(grown, p...)
	return len(p), nil
}

func (b *fileBuffer) release() {
	encoders.releaseFileBytes(int64(cap(b.body)))
	b.body = nil
}

// fileCompressFilter is a compressFilter that also implements [router.FileCompressor].
type fileCompressFilter struct {
	compressFilter
	limiter *fileLimiter
}

func (c *fileCompressFilter) Coding() string {
	if coding := c.negotiate(); coding != nil {
		return coding.name
	}
	return ""
}

func (c *fileCompressFilter) CompressFile(file io.Reader, size int64, send func(body []byte)) (bool, error) {
	buffer := &fileBuffer{available: c.overload.Available()}
	defer buffer.release()

	err := c.encode(buffer, file, size)
	if buffer.overLimit || errors.Is(err, errFileLimit) {
		if r := c.out.Request(); r.Context().Err() == nil && c.limiter.shouldWarn() {
			r.Logger().Warn("limit for compressing static files reached; sending them uncompressed")
		}
		return false, nil
	}
	if err != nil || int64(len(buffer.body)) >= size {
		return false, err
	}

	send(buffer.body)
	return true, nil
}

// encode compresses size bytes of file into buffer.
func (c *fileCompressFilter) encode(buffer *fileBuffer, file io.Reader, size int64) error {
	r := c.out.Request()
	if !c.limiter.charge(size) || !c.limiter.acquire(r.Context()) {
		return errFileLimit
	}
	defer c.limiter.release()

	coding := c.negotiate()
	w := coding.get(buffer)
	defer coding.put(w)

	chunks := copybuf.For(r.HTTP.ProtoMajor)
	chunk := chunks.Get()
	defer chunks.Put(chunk)

	n, err := io.CopyBuffer(struct{ io.Writer }{w}, io.LimitReader(file, size), *chunk)
	if err != nil {
		return err
	}
	if n < size {
		return io.ErrUnexpectedEOF
	}
	return w.Close()
}
