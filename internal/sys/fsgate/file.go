package fsgate

import (
	"context"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// Reader reads an open regular file, and holds a place only during each call. A slow client therefore holds none.
type Reader struct {
	ctx  context.Context // of the request; io.Reader cannot pass it
	gate *Gate
	file *os.File
}

// Reader returns a Reader for file, which waits for places as [Gate.Reenter] does. The caller must not hold a place
// while it reads.
func (g *Gate) Reader(ctx context.Context, file *os.File) *Reader { return &Reader{ctx, g, file} }

// Read implements io.Reader.
func (r *Reader) Read(p []byte) (int, error) {
	if err := r.gate.Reenter(r.ctx); err != nil {
		return 0, err
	}
	defer r.gate.Leave()
	return r.file.Read(p)
}

// Seek implements io.Seeker.
func (r *Reader) Seek(offset int64, whence int) (int64, error) {
	if whence == io.SeekEnd { // only the size comes from the file system
		if err := r.gate.Reenter(r.ctx); err != nil {
			return 0, err
		}
		defer r.gate.Leave()
	}
	return r.file.Seek(offset, whence)
}

// Sendfile calls sendfile(2) once, for up to count bytes and a non-blocking socket. It calls afterWait if it had to wait
// for a place.
func (r *Reader) Sendfile(socket uintptr, count int, afterWait func()) (sent int, err error) {
	if !r.gate.TryEnter() {
		if err := r.gate.Reenter(r.ctx); err != nil {
			return 0, err
		}
		afterWait()
	}
	defer r.gate.Leave()

	sent, err = unix.Sendfile(int(socket), int(r.file.Fd()), nil, count)
	return max(sent, 0), err
}
