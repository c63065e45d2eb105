package transform

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"

	"github.com/cohortd/cohort/router"
)

// toFile builds tofile:filename=PATH, which saves the body of a 200 response to a file if its Content-Encoding equals
// the rule's content_encoding (none by default). The file is replaced atomically. The response is not buffered, and a
// write error does not affect it.
func toFile(args string, s *router.RuleScope) (router.Action, error) {
	keys, err := s.ParseArgs(args, "filename", "name", "mode", "content_encoding")
	if err != nil {
		return nil, err
	}
	text := keys["filename"]
	if text == "" {
		text = keys["name"]
	}
	if text == "" {
		return nil, errors.New("missing filename=")
	}
	if keys["mode"] != "" {
		s.Noticef("tofile: mode= has no effect, as in uWSGI: the file is created with mode 0644")
	}
	fileName := s.ParsePathTemplate(text)
	return func(r *router.Request) router.Verdict {
		name, err := fileName(r)
		if err != nil {
			return r.Fail(fmt.Errorf("tofile: %w", err))
		}
		coding := r.TrackEncoding()
		r.AddFilter(func(out *router.FilterOutput) router.Filter {
			return &fileFilter{out: out, name: name, encodingMatches: func() bool { return coding() == keys["content_encoding"] }}
		})
		return router.Next
	}, nil
}

// fileFilter copies the body to a temporary file in the target directory, and renames it when the body is complete.
type fileFilter struct {
	out             *router.FilterOutput
	name            string
	encodingMatches func() bool // reports whether the body has the required Content-Encoding
	file            *os.File
	failed          bool
}

func (k *fileFilter) Write(p []byte) (int, error) {
	if len(p) > 0 && !k.failed && k.out.Status() == http.StatusOK && k.encodingMatches() {
		k.writeFile(p)
	}
	return k.out.Write(p)
}

func (k *fileFilter) writeFile(p []byte) {
	var err error
	if k.file == nil {
		k.file, err = os.CreateTemp(filepath.Dir(k.name), "."+filepath.Base(k.name)+".*")
	}
	if err == nil {
		_, err = k.file.Write(p)
	}
	k.abandonOnError(err)
}

// abandonOnError logs a non-nil err and stops writing the file. The client's response is not affected.
func (k *fileFilter) abandonOnError(err error) {
	if err == nil {
		return
	}
	k.failed = true
	k.out.Request().LogError(fmt.Errorf("tofile: %w", err))
	k.Discard()
}

func (k *fileFilter) Flush() error { return k.out.Flush() }

func (k *fileFilter) Close() error {
	if k.file == nil {
		return nil
	}
	if k.out.ClientGone() {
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
	k.abandonOnError(err)
	return nil
}

// Discard removes the incomplete temporary file.
func (k *fileFilter) Discard() {
	if k.file != nil {
		k.file.Close()
		os.Remove(k.file.Name()) // on error, only a hidden file is left behind
		k.file = nil
	}
}
