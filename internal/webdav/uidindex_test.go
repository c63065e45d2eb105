package webdav

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// indexed reports whether the UID index of address book b is complete.
func (s *testShare) indexed() bool {
	s.t.Helper()
	t, err := s.mounts[0].open()
	if err != nil {
		s.t.Fatal(err)
	}
	x, err := (&davRequest{s: s.Server, t: t}).openIndex("b")
	if err != nil {
		s.t.Fatal(err)
	}
	defer x.f.Close()
	return x.complete
}

// The index stays complete after each request, including for other nodes and after a restart. A change by another
// program invalidates it.
func TestUIDIndexStaysComplete(t *testing.T) {
	for _, links := range []string{linksInside, linksDeny, linksFollow} {
		t.Run(links, func(t *testing.T) { testIndexStaysComplete(t, Config{Symlinks: links}) })
	}
}

func testIndexStaysComplete(t *testing.T, cfg Config) {
	s := newShare(t, cfg)
	s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
	for _, step := range []struct {
		request string
		status  int
	}{
		{"PUT /dav/b/1\n\n" + vcard("1"), 201},
		{"PUT /dav/b/2\n\n" + vcard("2"), 201},
		{"PUT /dav/b/1\n\n" + vcard("1", "NOTE:x"), 204},
		{"PUT /dav/b/3\n\n" + vcard("1"), 409},
		{"PROPPATCH /dav/b/1\n\n" + setBody("p", "v"), 207},
		{"MOVE /dav/b/1\nDestination: /dav/b/3", 201},
		{"DELETE /dav/b/3", 204},
		{"PUT /dav/b/4\n\n" + vcard("1"), 201},
	} {
		s.want(step.status, step.request)
		if s = s.secondServer(cfg); !s.indexed() {
			t.Fatalf("index is incomplete after %.20q", step.request)
		}
	}

	s.writeFile("b/5", vcard("5"))
	if s.indexed() {
		t.Fatal("index is still complete after a file was added directly")
	}
	s.want(409, "PUT /dav/b/6\n\n"+vcard("5"))
	if !s.indexed() {
		t.Error("index was not rebuilt")
	}
}

// An in-place edit does not change the directory, and is noticed after rescanInterval.
func TestUIDIndexIsRescannedPeriodically(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
	s.want(201, "PUT /dav/b/1\n\n"+vcard("1"))
	s.writeFile("b/1", vcard("other"))
	complete := filepath.Join(s.dir, "b", uidDir, completeLink)
	text, err := os.Readlink(complete)
	if err != nil {
		t.Fatal(err)
	}

	var modified, listedAt int64
	if _, err := fmt.Sscanf(text, "%d %d", &modified, &listedAt); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Remove(complete), os.Symlink(fmt.Sprint(modified, listedAt-int64(rescanInterval/time.Second)), complete)); err != nil {
		t.Fatal(err)
	}
	s.want(409, "PUT /dav/b/2\n\n"+vcard("other"))
	s.want(201, "PUT /dav/b/2\n\n"+vcard("1"))
}

// Under any sequence of changes by two nodes and another program, a UID is rejected if and only if another object has
// it.
func TestUIDsStayUniqueUnderRandomChanges(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		a := newShare(t, Config{})
		a.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
		nodes, has := []*testShare{a, a.secondServer(Config{})}, map[string]string{}
		name, uid := rapid.SampledFrom([]string{"1", "2", "3", "4"}), rapid.SampledFrom([]string{"x", "y", "z"})

		free := func(base, wanted, moved string) bool {
			for other, its := range has {
				if its == wanted && other != base && other != moved {
					return false
				}
			}
			return has[base] == "" || has[base] == wanted
		}

		for range rapid.IntRange(1, 30).Draw(rt, "changes") {
			s, base, to, wanted := rapid.SampledFrom(nodes).Draw(rt, "node"), name.Draw(rt, "name"), name.Draw(rt, "to"), uid.Draw(rt, "uid")
			path := filepath.Join(a.dir, "b", base)
			switch rapid.IntRange(0, 5).Draw(rt, "kind") {
			case 0, 1, 2:
				fits := free(base, wanted, "")
				if w := s.do("PUT /dav/b/" + base + "\n\n" + vcard(wanted)); (w.Code/100 == 2) != fits || !fits && w.Code != http.StatusConflict {
					rt.Fatalf("PUT %s with the UID %s: status %d, existing UIDs %v", base, wanted, w.Code, has)
				}
				if fits {
					has[base] = wanted
				}
			case 3:
				s.do("DELETE /dav/b/" + base)
				delete(has, base)
			case 4:
				fits := has[base] != "" && base != to && free(to, has[base], base)
				if w := s.do("MOVE /dav/b/" + base + "\nDestination: /dav/b/" + to); (w.Code/100 == 2) != fits {
					rt.Fatalf("MOVE %s to %s: status %d, existing UIDs %v", base, to, w.Code, has)
				}
				if fits {
					has[to] = has[base]
					delete(has, base)
				}
			default: // bypass the server
				if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
					rt.Fatal(err)
				}
				a.writeFile("b/"+base, vcard(wanted))
				has[base] = wanted
			}
		}
	})
}
