package pathutil

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"regexp"
	"strconv"

	"golang.org/x/sys/unix"
)

// Origin identifies a file that was open, so that a [Protected] that is completed later can be asked about it.
type Origin struct {
	name string // as it was opened
	real string // as the kernel reported it; empty if that failed
	info fs.FileInfo
}

func originOf(f *os.File, info fs.FileInfo) *Origin {
	real, _ := os.Readlink(Pinned(f))
	return &Origin{name: f.Name(), real: real, info: info}
}

// processFile matches the location of a file that can hold the environment or the memory of a node.
var processFile = regexp.MustCompile(`^/(proc/\d+/|memfd:)`)

// Pinned returns a path that leads to f while it is open, even if its name is replaced.
func Pinned(f *os.File) string { return "/proc/self/fd/" + strconv.Itoa(int(f.Fd())) }

// OpenRegular opens a regular file for reading. It refuses any other file, and does not wait for the writer of a FIFO.
func OpenRegular(path string) (*os.File, *Origin, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, nil, err
	}

	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = &fs.PathError{Op: "open", Path: path, Err: errors.New("not a regular file")}
	}
	if err != nil {
		f.Close()
		return nil, nil, err
	}
	return f, originOf(f, info), nil
}

// ReadRegular is like [OpenRegular], but returns the contents.
func ReadRegular(path string) ([]byte, *Origin, error) {
	f, origin, err := OpenRegular(path)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()

	data, err := io.ReadAll(f)
	return data, origin, err
}
