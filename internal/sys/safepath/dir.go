package safepath

import (
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// OpenDir opens a directory with O_PATH on behalf of another user. It follows no link that another user owns or could have
// moved, wherever that leads.
func OpenDir(path string) (*os.File, error) {
	fd, err := openDir(path)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

func openDir(path string) (int, error) {
	r, err := resolve(path+"/.", true)
	if err != nil {
		return -1, err
	}
	defer r.close()

	if len(r.links) > 0 {
		return -1, r.links[0].refuse("a directory")
	}
	return openat(r.dir.fd, ".", unix.O_PATH, 0)
}
