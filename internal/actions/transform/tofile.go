package transform

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"

	"github.com/cohortd/cohort/router"
)

// toFile is tofile:filename=PATH, which keeps the body of an answer with status 200 in a file, if it comes in the
// Content-Encoding that the rule says, or in none. Whoever reads the file sees the old body or the whole new one. The answer
// does not wait for it, and does not suffer when it cannot be written.
func toFile(args string, s *router.Scope) (router.Action, error) {
	keys, err := s.Keys(args, "filename", "name", "mode", "content_encoding")
	if err != nil {
		return nil, err
	}
	text := keys["filename"]
	if text == "" {
		text = keys["name"]
	}
	if text == "" {
		return nil, errors.New("it needs filename=")
	}
	if keys["mode"] != "" {
		s.Notice("tofile: mode= has no effect, as in uWSGI: the file is for its owner to write and for all to read")
	}
	fileName := s.FileName(text)
	return func(r *router.Request) router.Verdict {
		name, err := fileName(r)
		if err != nil {
			return r.Fail(fmt.Errorf("tofile: %w", err))
		}
		coding := r.Coding()
		r.AddFilter(func(out *router.Outlet) router.Filter {
			return &keeper{out: out, name: name, fits: func() bool { return coding() == keys["content_encoding"] }}
		})
		return router.Next
	}, nil
}

// keeper writes what passes to a file beside its goal, and renames it at the end.
type keeper struct {
	out    *router.Outlet
	name   string
	fits   func() bool // the body is in the coding that is wanted
	file   *os.File
	failed bool
}

func (k *keeper) Write(p []byte) (int, error) {
	if len(p) > 0 && !k.failed && k.out.Status() == http.StatusOK && k.fits() {
		k.keep(p)
	}
	return k.out.Write(p)
}

func (k *keeper) keep(p []byte) {
	var err error
	if k.file == nil {
		k.file, err = os.CreateTemp(filepath.Dir(k.name), "."+filepath.Base(k.name)+".*")
	}
	if err == nil {
		_, err = k.file.Write(p)
	}
	k.check(err)
}

// check gives up after an error, which is the operator's to know and not the client's.
func (k *keeper) check(err error) {
	if err == nil {
		return
	}
	k.failed = true
	k.out.Request().Note(fmt.Errorf("tofile: %w", err))
	k.Discard()
}

func (k *keeper) Flush() error { return k.out.Flush() }

func (k *keeper) Close() error {
	if k.file == nil {
		return nil
	}
	if k.out.Lost() {
		k.Discard()
		return nil
	}
	err := errors.Join(k.file.Chmod(0o644), k.file.Close())
	if err == nil {
		err = os.Rename(k.file.Name(), k.name)
	}
	if err == nil {
		k.file = nil
	}
	k.check(err)
	return nil
}

// Discard takes half a file away.
func (k *keeper) Discard() {
	if k.file != nil {
		k.file.Close()
		os.Remove(k.file.Name()) // what stays behind begins with a dot and is in nobody's way
		k.file = nil
	}
}
