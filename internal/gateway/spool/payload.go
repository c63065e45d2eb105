package spool

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"

	"github.com/cohortd/cohort/router"
)

// load is the body of a request on its way to a backend that wants to know its length first.
type Payload struct {
	io.Reader
	Length int64
	Close  func()
	Cancel func()
}

// loadOf is the request's body, and its length. A client that sends it in chunks is waited for until the end, and so
// is a small body: nobody who has only a few workers is to spend one on a slow client, and who answers early does not stop it.
func (s *Spool) Load(r *router.Request) (*Payload, error) {
	body := r.HTTP.Body
	l := &Payload{Reader: body, Length: r.HTTP.ContentLength, Close: func() {}, Cancel: func() {}}
	if timed, ok := body.(*Body); ok {
		l.Cancel = timed.Cancel
	}
	if body == nil || body == http.NoBody || l.Length == 0 {
		l.Reader, l.Length = bytes.NewReader(nil), 0
		return l, nil
	}
	if l.Length > MaxInMemory {
		if timed, ok := body.(*Body); ok {
			timed.EnableFullDuplex()
		}
		return l, nil
	}
	if l.Length > 0 {
		small := make([]byte, l.Length)
		if _, err := io.ReadFull(body, small); err != nil {
			return nil, BodyError(err)
		}
		l.Reader = bytes.NewReader(small)
		return l, nil
	}
	if err := l.keep(body, s); err != nil {
		return nil, err
	}
	r.AddVar("CONTENT_LENGTH", fmt.Sprint(l.Length))
	return l, nil
}

// keep reads the body until its end, into memory or the spool.
func (l *Payload) keep(body io.Reader, s *Spool) error {
	var start bytes.Buffer
	n, err := io.CopyN(&start, body, MaxInMemory)
	if errors.Is(err, io.EOF) {
		l.Reader, l.Length = bytes.NewReader(start.Bytes()), n
		return nil
	}
	if err != nil {
		return BodyError(err)
	}
	file, err := os.CreateTemp("", "cohort-body-*")
	if err != nil {
		return fmt.Errorf("keep the request's body: %w", err)
	}
	os.Remove(file.Name()) // it lives as long as it is open
	kept := s.begin(file, l.Cancel)
	l.Length, err = io.Copy(kept, io.MultiReader(&start, io.LimitReader(body, s.limit+1-n)))
	if err == nil && l.Length > s.limit {
		err = &http.MaxBytesError{Limit: s.limit}
	}
	if err = kept.end(err); err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		kept.close()
		return BodyError(err)
	}
	l.Reader, l.Close = file, kept.close
	return nil
}

// rewind has the request begin with its body anew.
func (l *Payload) Rewind(r *router.Request) {
	if l == nil || r.HTTP.Body == http.NoBody {
		return
	}
	l.Reader.(io.Seeker).Seek(0, io.SeekStart) // in memory or in a file, it can
	r.HTTP = r.HTTP.WithContext(r.Context())   // the server has its own, with the client's body
	r.HTTP.Body, r.HTTP.ContentLength = io.NopCloser(l.Reader), l.Length
	if l.Length == 0 {
		r.HTTP.Body = http.NoBody
	}
}
