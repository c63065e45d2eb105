package webdav

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// secondServer returns another server for the same directory, with its own locks.
func (s *testShare) secondServer(cfg Config) *testShare {
	s.t.Helper()
	cfg.Mounts, cfg.Sync = []Mount{{Prefix: "/dav", Dir: s.dir, Where: "test"}}, syncNone
	other, err := New(cfg, Deps{})
	if err != nil {
		s.t.Fatal(err)
	}
	return &testShare{other, s.dir, s.t}
}

// syncClient is a client's copy of an address book.
type syncClient struct {
	token   string
	entries map[string]string
}

// follow runs one sync-collection report against s and fetches the changed objects.
func (c *syncClient) follow(s *testShare, limit int) (more bool) {
	changes, token, more := s.sync("/dav/b", c.token, limit)
	c.token = token
	for _, name := range changes {
		if gone, ok := strings.CutPrefix(name, "-"); ok {
			delete(c.entries, gone)
			continue
		}

		data, err := os.ReadFile(filepath.Join(s.dir, "b", name))
		if errors.Is(err, fs.ErrNotExist) {
			delete(c.entries, name)
			continue
		}
		c.entries[name] = string(data)
	}
	return more
}

func (s *testShare) entries() map[string]string {
	all := map[string]string{}
	for name, content := range s.files() {
		if base, ok := strings.CutPrefix(name, "b/"); ok && base != "" && !strings.Contains(base, reservedPrefix) {
			all[base] = content
		}
	}
	return all
}

// Two servers change an address book as fast as they can, while another program overwrites files in place with content
// of the same length. A client that syncs meanwhile, in pages and alternating between the servers, must end up with the
// final contents.
func TestSyncMissesNoConcurrentChange(t *testing.T) {
	a := newShare(t, Config{})
	a.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
	b := a.secondServer(Config{})
	client := syncClient{entries: map[string]string{}}

	for range 5 {
		var writers sync.WaitGroup
		stop := make(chan struct{})
		for i, s := range []*testShare{a, b, nil} {
			writers.Go(func() {
				for n := 0; ; n++ {
					select {
					case <-stop:
						return
					default:
					}

					name := fmt.Sprint(rand.IntN(8))
					switch {
					case s == nil:
						if err := os.WriteFile(filepath.Join(a.dir, "b", "past"+name), fmt.Appendf(nil, "%08d", n), 0o666); err != nil {
							t.Error(err)
						}
					case rand.IntN(3) == 0:
						s.do("DELETE /dav/b/" + name)
					default:
						s.do("PUT /dav/b/" + name + "\n\n" + vcard(name, fmt.Sprintf("NOTE:%d.%08d", i, n)))
					}
				}
			})
		}

		for i := range 10 {
			client.follow([]*testShare{a, b}[i%2], 1+rand.IntN(12))
		}
		close(stop)
		writers.Wait()
		for client.follow(a, 3) {
		}

		if want := a.entries(); !maps.Equal(client.entries, want) {
			t.Fatalf("the client has %q, want %q", client.entries, want)
		}
	}
}

// After any sequence of requests, syncing from any earlier token yields the current contents.
func TestSyncFromAnyTokenConverges(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		s := newShare(t, Config{})
		s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
		clients := []syncClient{{entries: map[string]string{}}}
		for n := range rapid.IntRange(1, 6).Draw(rt, "steps") {
			name := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(rt, "name")
			switch rapid.IntRange(0, 3).Draw(rt, "kind") {
			case 0:
				s.do("DELETE /dav/b/" + name)
			case 1:
				s.do("MOVE /dav/b/" + name + "\nDestination: /dav/b/" + rapid.SampledFrom([]string{"a", "b", "c"}).Draw(rt, "to"))
			default:
				s.do("PUT /dav/b/" + name + "\n\n" + vcard(name, fmt.Sprint("NOTE:", n)))
			}

			last := clients[len(clients)-1]
			next := syncClient{last.token, maps.Clone(last.entries)}
			next.follow(s, rapid.IntRange(0, 2).Draw(rt, "most"))
			clients = append(clients, next)
		}

		want := s.entries()
		for i, c := range clients {
			for c.follow(s, 0) {
			}
			if !maps.Equal(c.entries, want) {
				rt.Fatalf("the client of step %d has %q, want %q", i, c.entries, want)
			}
		}
	})
}

// The stored sync states are bounded. A token whose state was pruned or corrupted is rejected, which forces a full
// sync.
func TestPrunedSyncTokenIsRejected(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
	_, first, _ := s.sync("/dav/b", "", 0)
	dir := filepath.Join(s.dir, "b", stateDir)
	old := time.Now().Add(-time.Hour)
	if err := os.Chtimes(filepath.Join(dir, strings.TrimPrefix(first, statePrefix)), old, old); err != nil {
		t.Fatal(err)
	}

	big := strings.Repeat("x", maxTotalStateBytes/4)
	for i := range 4 {
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprintf("%032x", i)), []byte(big), 0o666); err != nil {
			t.Fatal(err)
		}
	}

	s.want(201, "PUT /dav/b/a\n\n"+vcard("a"))
	_, second, _ := s.sync("/dav/b", "", 0)
	s.want(403, "REPORT /dav/b\n\n<D:sync-collection "+xmlnsAttrs+"><D:sync-token>"+first+"</D:sync-token><D:prop/></D:sync-collection>")
	if changes, _, _ := s.sync("/dav/b", second, 0); len(changes) > 0 {
		t.Errorf("the newest sync state was pruned: %q", changes)
	}

	damaged := filepath.Join(dir, strings.TrimPrefix(second, statePrefix))
	if err := os.WriteFile(damaged, []byte("x"), 0o666); err != nil {
		t.Fatal(err)
	}
	s.want(403, "REPORT /dav/b\n\n<D:sync-collection "+xmlnsAttrs+"><D:sync-token>"+second+"</D:sync-token><D:prop/></D:sync-collection>")
}
