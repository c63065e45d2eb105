package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/cachefsm/damage"
)

func TestIdentityDetectsEveryTruncationAndBitFlip(t *testing.T) {
	const want = "checksum = 913aef1f\nformat = 1\nid = 00000000-0000-4000-8000-000000000001\nstarts = 12\ncluster = blue\n"
	text := (&Identity{ID: "00000000-0000-4000-8000-000000000001", StartCount: 12, ClusterID: "blue"}).text()
	if err := new(Identity).parse([]byte(text)); err != nil || text != want {
		t.Fatalf("identity file is %q, %v; want %q", text, err, want)
	}

	for i := range len(text) {
		if new(Identity).parse([]byte(text[:i])) == nil {
			t.Errorf("accepted %q", text[:i])
		}
		for bit := range 8 {
			b := []byte(text)
			if b[i] ^= 1 << bit; new(Identity).parse(b) == nil {
				t.Errorf("accepted %q", b)
			}
		}
	}

	dir, damaged := t.TempDir(), strings.Replace(text, "starts = 12", "starts = 10", 1)
	path := filepath.Join(dir, identityFile)
	write(t, path, damaged)

	for _, open := range []func(string) (*Identity, error){OpenIdentity, LockIdentity} {
		_, err := open(dir)
		if found, ok := errors.AsType[*damage.Error](err); !ok || found.Path != path {
			t.Errorf("got %v, want damage of %s", err, path)
		}
	}

	if b, err := os.ReadFile(path); string(b) != damaged {
		t.Errorf("the damaged file was changed to %q, %v", b, err)
	}
}
