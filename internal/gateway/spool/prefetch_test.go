package spool

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"github.com/cohortd/cohort/router"
)

// upload returns a request whose body has the declared length and is read from client.
func upload(client io.Reader, length int64) (*router.Request, *Body) {
	body := &Body{ReadCloser: io.NopCloser(client), Control: http.NewResponseController(httptest.NewRecorder()), Received: new(atomic.Uint64)}
	r := httptest.NewRequest("POST", "/", body)
	r.ContentLength = length
	return &router.Request{HTTP: r}, body
}

func TestPrefetchStoresWhatFitsAndStreamsTheRest(t *testing.T) {
	data := make([]byte, 1<<20)
	rand.Read(data)

	for name, tt := range map[string]struct {
		prepare func(*testing.T, *Spool)
		stored  int64
	}{
		"enough room":       {func(*testing.T, *Spool) {}, 1 << 20},
		"half of the spool": {func(_ *testing.T, s *Spool) { s.Capacity = 1 << 20 }, 512 << 10},
		"an eighth of the memory, with responses": {func(_ *testing.T, s *Spool) {
			s.FitMemory(8 << 20)
			s.reserveResponse(768 << 10)
		}, 256 << 10},
		"a quarter of the free space": {func(_ *testing.T, s *Spool) { s.freeSpace = func() int64 { return 1 << 20 } }, 256 << 10},
		"no directory":                {func(t *testing.T, _ *Spool) { t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "missing")) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := New(0)
			tt.prepare(t, s)
			r, body := upload(bytes.NewReader(data), int64(len(data)))

			if err := s.Prefetch(r); err != nil || body.prefetched.size != tt.stored {
				t.Errorf("Prefetch stored %d bytes and returned %v, want %d", body.prefetched.size, err, tt.stored)
			}
			if err := iotest.TestReader(body, data); err != nil {
				t.Errorf("%.200s", err)
			}

			body.Finish()
			if s.used != 0 || s.prefetched != 0 {
				t.Errorf("%d bytes remain in use, %d of them prefetched", s.used, s.prefetched)
			}
		})
	}
}

func TestPrefetchCountsOnlyArrivedBytesOfTruncatedBody(t *testing.T) {
	s := New(0)
	r, body := upload(io.MultiReader(bytes.NewReader(make([]byte, 1000)), iotest.ErrReader(io.ErrUnexpectedEOF)), MaxPrefetch)
	defer body.Finish()

	err := s.Prefetch(r)

	if e, ok := errors.AsType[*router.StatusError](err); !ok || e.Status != http.StatusBadRequest || s.used != 1000 {
		t.Errorf("Prefetch = %v with %d bytes in use, want status 400 and 1000", err, s.used)
	}
}

func TestPrefetchLeavesRPCsAndLargeBodiesUnread(t *testing.T) {
	for contentType, length := range map[string]int64{
		"application/grpc":          1 << 20,
		"application/connect+proto": 1 << 20,
		"video/mp4":                 MaxPrefetch + 1,
	} {
		r, _ := upload(iotest.ErrReader(errors.New("the body was read")), length)
		r.HTTP.Header.Set("Content-Type", contentType)

		if err := New(0).Prefetch(r); err != nil {
			t.Errorf("%s: %v", contentType, err)
		}
	}
}
