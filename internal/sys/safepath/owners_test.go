//go:build integration

package safepath

import (
	"errors"
	"os"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestForeignLinkReachesOnlyPermittedTargets(t *testing.T) {
	if !testenv.CanChown(t) {
		testenv.SkipOrFail(t, "requires CAP_CHOWN")
	}
	const root, app, deployer, voter = 0, 64002, 64003, 64004

	enterTree(t)
	for dir, owner := range map[string]int{"app": app, "release": deployer, "logs": root, "tmp": root} {
		must(t, os.Mkdir(dir, 0o755), os.Chown(dir, owner, -1))
	}
	must(t, os.Chmod("tmp", os.ModeSticky|0o777))
	for path, owner := range map[string]int{"app/blue": app, "release/web": app, "app/root": root, "docker": root, "voter": voter} {
		listen(t, path)
		must(t, os.Chown(path, owner, -1))
	}

	dial := func(path string) error { return tryDial(t, path) }
	chmod := func(path string) error { return Chmod(path, 0o755) }
	store := func(path string) error { return WithRequestedEntry(path, func(string) error { return nil }) }
	for _, tt := range []struct {
		use                func(path string) error
		owner              int
		link, target, rest string
		want               error
	}{
		{dial, app, "app/web", "blue", "", nil},
		{dial, deployer, "app/web", "blue", "", nil},
		{dial, deployer, "current", "release", "/web", nil},
		{dial, root, "app/web", "../docker", "", nil},
		{dial, app, "app/web", "../docker", "", ErrUntrustedLink},
		{dial, app, "app/web", "root", "", ErrUntrustedLink},
		{dial, app, "app/run", "..", "/voter", ErrUntrustedLink},
		{tryAppend, deployer, "release/log", "../logs", "/node.log", nil},
		{tryAppend, app, "app/node.log", "today.log", "", nil},
		{tryAppend, app, "app/node.log", "/dev/null", "", nil},
		{tryAppend, app, "app/node.log", "/dev/stdout", "", nil},
		{tryAppend, app, "app/node.log", "../logs/other", "", ErrUntrustedLink},
		{tryAppend, app, "app/log", "../data", "/node.log", ErrUntrustedLink},
		{tryAppend, app, "app/log", "/proc/self/cwd", "/node.log", ErrUntrustedLink},
		{tryAppend, app, "tmp/node.log", "../logs/node.log", "", ErrUntrustedLink},
		{chmod, app, "app/file", "..", "", ErrUntrustedLink},
		{store, deployer, "current", "release", "/page", nil},
		{store, app, "app/pages", "../logs", "/page", ErrUntrustedLink},
	} {
		must(t, os.Symlink(tt.target, tt.link), os.Lchown(tt.link, tt.owner, -1))
		if err := tt.use(tt.link + tt.rest); !errors.Is(err, tt.want) {
			t.Errorf("%s -> %s of uid %d: %v, want %v", tt.link, tt.target, tt.owner, err, tt.want)
		}
		must(t, os.Remove(tt.link))
	}
}
