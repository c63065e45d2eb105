// Package localsecret provides the cluster secret of a loopback cluster that has none configured. The secret is
// generated once and kept in a file that only the node's user can read, so that user's nodes on the machine admit each
// other and nobody else.
package localsecret

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

const fileName = "cluster-secret"

// Secret is a generated cluster secret.
type Secret struct {
	Value  string
	Path   string
	Shared bool // Path is in the user's state directory, where the user's other nodes find it
}

// Load returns the secret of the process's user, and generates it if there is none. It is kept in the user's state
// directory or, if that is not writable, in dataDir. A secret in dataDir stays in use once it exists, because other
// nodes may be configured with it. Processes that call Load at the same time get the same secret.
func Load(dataDir string) (Secret, error) {
	uid := os.Geteuid()
	s, err := load(stateDir(uid, os.Getenv, homeOf), dataDir, uid)
	if err != nil {
		return s, fmt.Errorf("generated cluster secret: %w", err)
	}
	return s, nil
}

// SharedFile returns the path of the secret in the user's state directory, or "" if there is no such directory.
func SharedFile() (path string, generated bool) {
	dir := stateDir(os.Geteuid(), os.Getenv, homeOf)
	if dir == "" {
		return "", false
	}

	path = sharedFile(dir)
	return path, exists(path)
}

func sharedFile(stateDir string) string { return filepath.Join(stateDir, "cohort", fileName) }

func load(stateDir, dataDir string, uid int) (s Secret, err error) {
	s.Path = filepath.Join(dataDir, fileName)
	if shared := sharedFile(stateDir); !exists(s.Path) && stateDir != "" && ensure(shared) == nil {
		s.Path = shared
		s.Shared = true
	} else if err := ensure(s.Path); err != nil {
		return s, fmt.Errorf("%w; make the data directory writable, or set cluster-secret-file", err)
	}
	s.Value, err = read(s.Path, uid)
	return s, err
}

// stateDir returns the state directory of user uid, as in the XDG Base Directory Specification, or "" if there is none.
// After the uid option or sudo the environment may describe another user, so only directories of uid count.
func stateDir(uid int, getenv func(string) string, homeOf func(uid int) string) string {
	if dir := getenv("XDG_STATE_HOME"); filepath.IsAbs(dir) {
		parent := dir
		for !exists(parent) && parent != "/" {
			parent = filepath.Dir(parent)
		}
		if isOwnDir(parent, uid) {
			return dir
		}
	}

	home := getenv("HOME")
	if _, err := os.Stat(home); home != "" && errors.Is(err, fs.ErrNotExist) {
		return "" // the usual way to say that there is no home
	}

	if !isOwnDir(home, uid) {
		home = homeOf(uid)
	}
	if !isOwnDir(home, uid) {
		return ""
	}
	return filepath.Join(home, ".local", "state")
}

func homeOf(uid int) string {
	u, err := user.LookupId(strconv.Itoa(uid))
	if err != nil {
		return ""
	}
	return u.HomeDir
}

// isOwnDir reports whether dir is the absolute path of a directory that belongs to uid and is not shared, as /tmp is.
func isOwnDir(dir string, uid int) bool {
	info, err := os.Stat(dir)
	return err == nil && filepath.IsAbs(dir) && info.IsDir() && owner(info) == uid && !isShared(info)
}

func isShared(dir fs.FileInfo) bool { return dir.Mode()&(fs.ModeSticky|0o002) != 0 }

func owner(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// ensure writes a new secret to path unless a file exists there. The file appears complete and never replaces another.
func ensure(path string) error {
	if exists(path) {
		return nil
	}

	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	if info, err := os.Stat(dir); err == nil && isShared(info) {
		return fmt.Errorf("%s is shared with other users", dir)
	}

	f, err := os.CreateTemp(dir, fileName+".*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())

	_, err = f.WriteString(cluster.NewSecret() + "\n")
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}

	if err = os.Link(f.Name(), path); err != nil && !errors.Is(err, fs.ErrExist) { // some file systems have no hard links
		err = unix.Renameat2(unix.AT_FDCWD, f.Name(), unix.AT_FDCWD, path, unix.RENAME_NOREPLACE)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("create %s: %w", path, err)
	}
	return atomicfile.SyncDir(dir)
}

// read returns the secret in the file at path. It refuses a file that another user may have read or written.
func read(path string, uid int) (string, error) {
	refuse := func(problem string) (string, error) {
		return "", fmt.Errorf("%s %s; remove it and restart this user's nodes to generate a new secret, or set cluster-secret-file",
			path, problem)
	}

	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0) // opening a FIFO would block
	if err != nil {
		return refuse(fmt.Sprintf("cannot be opened (%v)", errors.Unwrap(err)))
	}
	defer f.Close()

	info, err := f.Stat()
	switch {
	case err != nil:
		return "", err
	case !info.Mode().IsRegular():
		return refuse("is not a regular file")
	case owner(info) != uid:
		return refuse(fmt.Sprintf("belongs to user %d, but the node runs as user %d", owner(info), uid))
	case info.Mode()&0o077 != 0:
		return refuse(fmt.Sprintf("is accessible to other users (mode %04o)", info.Mode().Perm()))
	}

	b, err := io.ReadAll(io.LimitReader(f, 4096))
	if err != nil {
		return "", err
	}

	secret := strings.TrimRight(string(b), "\r\n")
	if len(secret) < cluster.MinSecretLen || strings.ContainsFunc(secret, func(r rune) bool { return r < ' ' || r > '~' }) {
		return refuse("does not contain a secret")
	}
	return secret, nil
}
