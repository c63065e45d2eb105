package transform

import (
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/sys/fsgate"
	"github.com/cohortd/cohort/router"
)

// withFileCompressor calls use with the FileCompressor of a request that accepts the coding.
func withFileCompressor(t *testing.T, coding string, use func(router.FileCompressor)) {
	site := newTestRouter(t, 0, func(r *router.Request) {
		c, _ := r.BypassFiltersForFile()
		use(c)
	}, "route-run = compress:")
	sendRequest(site, "GET", "/", "Accept-Encoding", coding)
}

func TestCompressFileSendsNothingUnlessCompleteAndSmaller(t *testing.T) {
	for name, tt := range map[string]struct {
		file io.Reader
		want error
	}{
		"truncated":      {strings.NewReader(strings.Repeat("a", 999)), io.ErrUnexpectedEOF},
		"refused":        {iotest.ErrReader(fsgate.ErrRefused), fsgate.ErrRefused},
		"incompressible": {rand.NewChaCha8([32]byte{}), nil},
	} {
		withFileCompressor(t, "gzip", func(c router.FileCompressor) {
			sent, err := c.CompressFile(tt.file, 1000, func([]byte) { t.Errorf("%s: a body was sent", name) })
			if sent || !errors.Is(err, tt.want) || encoders.fileBytes != 0 {
				t.Errorf("%s: got %v, %v and %d reserved bytes, want false, %v and 0", name, sent, err, encoders.fileBytes, tt.want)
			}
		})
	}
}

func TestSlowReadersOfFilesLeaveEncodersForOtherResponses(t *testing.T) {
	limit := maxEncoders(0)
	held := limit*fileBytesPerSlot - 10
	if !encoders.reserveFileBytes(0, held) {
		t.Fatal("the memory for files is not free")
	}
	defer encoders.releaseFileBytes(held)

	for _, coding := range []string{"gzip", "br", "zstd"} {
		withFileCompressor(t, coding, func(c router.FileCompressor) {
			sent, err := c.CompressFile(strings.NewReader(strings.Repeat("abcdefgh", 1000)), 8000, func([]byte) {})
			if sent || err != nil || encoders.fileBytes != held {
				t.Errorf("%s: got %v, %v and %d reserved bytes, want false, nil and %d", coding, sent, err, encoders.fileBytes, held)
			}
		})
	}

	var free int64
	for encoders.acquire(0, false, discardLogger) {
		defer encoders.release()
		free++
	}
	if free < limit*2/3 || free == limit {
		t.Errorf("%d of %d encoders are free, want at least two thirds but not all", free, limit)
	}
}

func TestHungFilesDelayOtherFilesOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		withFileCompressor(t, "gzip", func(c router.FileCompressor) {
			hung, recovery := io.Pipe()
			var readers sync.WaitGroup
			for range fileEncoders {
				readers.Go(func() { c.CompressFile(hung, 1000, func([]byte) {}) })
			}
			synctest.Wait()

			expect := func(wantSent bool, wantWait time.Duration) {
				t.Helper()
				start := time.Now()
				sent, err := c.CompressFile(strings.NewReader(strings.Repeat("a", 1000)), 1000, func([]byte) {})
				if wait := time.Since(start); sent != wantSent || err != nil || wait != wantWait {
					t.Errorf("got %v, %v after %v, want %v, nil after %v", sent, err, wait, wantSent, wantWait)
				}
			}
			expect(false, maxEncoderWait)
			expect(false, 0)

			recovery.Close()
			readers.Wait()
			expect(true, 0)
		})
	})
}
