package gateway

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"strings"
	"syscall"

	"github.com/cohortd/cohort/internal/sys/safepath"
)

// Owner is a user ID and a group ID. A value of -1 leaves that ID unchanged.
type Owner struct {
	UID int `json:"uid"`
	GID int `json:"gid"`
}

// ParseOwner parses USER, USER:GROUP or :GROUP. Each part may be a name or a numeric ID.
func ParseOwner(text string) (*Owner, error) {
	name, group, _ := strings.Cut(text, ":")
	if name+group == "" {
		return nil, errors.New("expected USER, USER:GROUP or :GROUP")
	}

	uid, err := resolveID(name, func() (string, error) {
		u, err := user.Lookup(name)
		if err != nil {
			return "", fmt.Errorf("unknown user %q", name)
		}
		return u.Uid, nil
	})
	if err != nil {
		return nil, err
	}

	gid, err := resolveID(group, func() (string, error) {
		g, err := user.LookupGroup(group)
		if err != nil {
			return "", fmt.Errorf("unknown group %q", group)
		}
		return g.Gid, nil
	})
	return &Owner{uid, gid}, err
}

// resolveID returns the numeric ID of a user or group given by name or number, or -1 for an empty name.
func resolveID(name string, lookUp func() (string, error)) (int, error) {
	if name == "" {
		return -1, nil
	}
	id := name
	if _, err := strconv.ParseUint(name, 10, 31); err != nil {
		if id, err = lookUp(); err != nil {
			return -1, err
		}
	}
	return strconv.Atoi(id)
}

// applyPermissions sets the configured mode and owner on a Unix socket.
func (c Config) applyPermissions(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}

	if c.SocketMode != 0 && info.Mode().Perm() != c.SocketMode {
		if err := safepath.Chmod(path, c.SocketMode); err != nil {
			return fmt.Errorf("chmod-socket: %w", err)
		}
	}

	h := c.SocketOwner
	stat := info.Sys().(*syscall.Stat_t)
	if h == nil || ((h.UID < 0 || h.UID == int(stat.Uid)) && (h.GID < 0 || h.GID == int(stat.Gid))) {
		return nil
	}

	err = safepath.WithFile(path, func(pinned string) error { return os.Chown(pinned, h.UID, h.GID) })
	if errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("chown-socket: %w: only root can change the owner; other users can set one of their own groups with :GROUP", err)
	}
	if err != nil {
		return fmt.Errorf("chown-socket: %w", err)
	}
	return nil
}
