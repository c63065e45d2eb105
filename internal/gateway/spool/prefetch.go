package spool

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/router"
)

// MaxPrefetch is the size of the largest body that [Spool.Prefetch] stores, in bytes.
const MaxPrefetch = 64 << 20

// Prefetch reads a request body of known length into a temporary file, so that a slow client does not occupy an upstream
// worker. Reads of the body then start with the stored bytes. If the spool has no room or the file fails, Prefetch
// returns early, and the rest is read from the client later. It returns an error only if the client's upload fails.
//
// Prefetch ignores a body that fits in MaxInMemory or exceeds MaxPrefetch, a streaming RPC, and a second call. It also
// ignores a request for which [IsStreamed] is true.
func (s *Spool) Prefetch(r *router.Request) error {
	length := r.HTTP.ContentLength
	if length <= MaxInMemory || length > MaxPrefetch {
		return nil
	}
	body, ok := r.HTTP.Body.(*Body)
	if !ok || body.prefetched != nil || isStreamingRPC(r) || IsStreamed(r) {
		return nil
	}

	stored := &prefetchedBody{spool: s, maxTotal: s.prefetchCapacity()}
	body.prefetched = stored
	buf := chunks.Get().(*chunk)
	defer chunks.Put(buf)

	for len(stored.overflow) == 0 && !stored.complete {
		n, err := body.readFromClient(buf[:])
		stored.complete = errors.Is(err, io.EOF)
		if err != nil && !stored.complete {
			return BodyError(err)
		}

		if err := stored.write(buf[:n]); err != nil {
			s.Warn("cannot buffer a request body; the upstream must wait for the client", "err", err)
		}
	}
	return nil
}

// prefetchedBody is the part of a request body that Prefetch has read.
type prefetchedBody struct {
	spool    *Spool
	file     *os.File // nil until the first write
	maxTotal int64    // for all prefetched bodies, as of the start of this one
	reserved int64    // bytes of the spool
	size     int64    // bytes in file
	offset   int64    // of the next read
	overflow []byte   // bytes that could not be stored; they follow those in file
	complete bool     // the client has sent the whole body
	freeOnce sync.Once
}

// write appends p to the file, and keeps what it cannot store in b.overflow. A full spool is not an error.
func (b *prefetchedBody) write(p []byte) (err error) {
	n := 0
	if len(p) > 0 && b.spool.reservePrefetch(int64(len(p)), b.maxTotal) {
		b.reserved += int64(len(p))
		if b.file == nil {
			b.file, err = createFile("body")
		}
		if err == nil {
			n, err = b.file.Write(p)
		}
	}

	b.size += int64(n)
	if n < len(p) {
		b.overflow = bytes.Clone(p[n:])
	}
	return err
}

// needsClient reports whether the next bytes of the body must be read from the client.
func (b *prefetchedBody) needsClient() bool {
	return b.offset == b.size && len(b.overflow) == 0 && !b.complete
}

// Read returns the stored bytes. It frees the file as soon as that is read, because the response may take long.
func (b *prefetchedBody) Read(p []byte) (int, error) {
	if b.offset == b.size {
		if len(b.overflow) == 0 {
			return 0, io.EOF
		}
		n := copy(p, b.overflow)
		b.overflow = b.overflow[n:]
		return n, nil
	}

	n, err := b.file.ReadAt(p[:min(int64(len(p)), b.size-b.offset)], b.offset)
	if err != nil {
		return 0, fmt.Errorf("read buffered request body: %v", err) // not wrapped: io.EOF would mean a complete body
	}

	b.offset += int64(n)
	if b.offset == b.size {
		b.free()
	}
	return n, nil
}

// free closes the file and returns its space. It may be called repeatedly, and concurrently with Read.
func (b *prefetchedBody) free() {
	b.freeOnce.Do(func() {
		if b.file != nil {
			b.file.Close()
		}

		b.spool.mu.Lock()
		defer b.spool.mu.Unlock()
		b.spool.used -= b.reserved
		b.spool.prefetched -= b.reserved
	})
}

// prefetchCapacity returns the bytes that all prefetched bodies may use. It leaves half of the spool to chunked bodies, which
// fail without room. It also leaves three quarters of the free space, because applications copy uploads to the same directory.
func (s *Spool) prefetchCapacity() int64 {
	free := s.freeSpace()

	s.mu.Lock()
	defer s.mu.Unlock()
	return min(s.Capacity/2, free/4+s.prefetched/4)
}

// freeSpace returns the bytes that are available in the temporary directory, or math.MaxInt64 if that is unknown.
func freeSpace() int64 {
	var fs unix.Statfs_t
	if unix.Statfs(os.TempDir(), &fs) != nil || fs.Blocks == 0 {
		return math.MaxInt64
	}
	return int64(fs.Bavail) * int64(fs.Bsize)
}

// reservePrefetch reserves n bytes, and reports whether there was room. maxTotal is a result of prefetchCapacity.
func (s *Spool) reservePrefetch(n, maxTotal int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n > min(s.Capacity-s.used, maxTotal-s.prefetched, s.optionalRoom()) {
		return false
	}

	s.used += n
	s.prefetched += n
	return true
}
