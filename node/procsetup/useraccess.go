package procsetup

import (
	"fmt"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway/wsgi"
	"github.com/cohortd/cohort/internal/host/apiserver"
)

// backupCommand matches a command line that runs `cohort backup`.
var backupCommand = regexp.MustCompile(`\bcohort\s+backup\b`)

// DaemonUserNotices returns a notice for each access that the user of daemons-uid lacks but needs, or has but must not have. It
// judges by owners and modes, so it needs no privilege, and ignores ACLs. Call it before Chdir.
func DaemonUserNotices(cfg *config.Config) (notices []string) {
	name := cfg.DaemonUser.Name
	credential := cfg.DaemonUser.Credential
	if credential == nil || owns(credential, cfg.Data) { // the node's user need not be the caller
		return nil
	}
	add := func(format string, args ...any) {
		notices = append(notices, cfg.DaemonUser.Where+": daemons-uid: "+fmt.Sprintf(format, args...))
	}

	if socket := cfg.API.AppSocket; socket == "" && mayUsePythonModules(cfg) {
		add("the application cannot use caches, limits or legions from Python without the app socket; add app-socket = /run/cohort/app.sock")
	} else if socket != "" && !mayConnect(credential, socket) {
		add("user %s cannot use the app socket, which the Python modules and cohort lock need; "+
			"run `usermod --append --groups %s %[1]s`, and let the user enter %[3]s", name, apiserver.AppGroup, filepath.Dir(socket))
	}

	if dir := cfg.Process.Dir; dir != "" {
		if path := (fileCache{}).findWritable(credential, absolute(dir)); path != "" {
			add("user %s can change the chdir from which hooks run as the node, because it can write %s; let only root write it", name, path)
		}
	}

	for _, j := range cfg.Crons {
		if j.ProcAttr.Credential == credential && backupCommand.MatchString(j.Command) {
			notices = append(notices, fmt.Sprintf("%s: cron job %s runs as user %s, but cohort backup needs the node's user; "+
				"define the job with cron2, and name that user, as in uid=cohort", j.Where, j.Name, name))
		}
	}
	return notices
}

// mayUsePythonModules reports whether the node has a Python application, and something that its modules can use.
func mayUsePythonModules(cfg *config.Config) bool {
	isPython := func(a config.App) bool { return a.Server != nil && a.Server.Language == wsgi.Python }
	return slices.ContainsFunc(cfg.Apps, isPython) && len(cfg.Caches)+len(cfg.Limits)+len(cfg.Legions) > 0
}

// mayConnect reports whether c can use the app socket at path, or can once the node has created it.
func mayConnect(c *syscall.Credential, path string) bool {
	var file unix.Stat_t
	for dir := filepath.Dir(path); dir != "/"; dir = filepath.Dir(dir) {
		if unix.Stat(dir, &file) == nil && !permits(c, file, unix.X_OK) {
			return false
		}
	}
	if unix.Stat(path, &file) == nil {
		return permits(c, file, unix.W_OK)
	}

	if group, err := user.LookupGroup(apiserver.AppGroup); err == nil {
		gid, _ := strconv.Atoi(group.Gid) // always numeric on Linux
		return isInGroup(c, uint32(gid))
	}
	inheritsGroup := unix.Stat(filepath.Dir(path), &file) == nil && file.Mode&unix.S_ISGID != 0
	return inheritsGroup && isInGroup(c, file.Gid)
}

// fileCache remembers files by path, so that many users and scripts need few system calls.
type fileCache map[string]*cachedFile

type cachedFile struct {
	stat, lstat       unix.Stat_t
	statErr, lstatErr error
	target            string // the path without symbolic links, or "" if it cannot be resolved
}

func (fc fileCache) lookup(path string) *cachedFile {
	if fc[path] == nil {
		file := new(cachedFile)
		file.statErr = unix.Stat(path, &file.stat)
		file.lstatErr = unix.Lstat(path, &file.lstat)
		file.target, _ = filepath.EvalSymlinks(path)
		fc[path] = file
	}
	return fc[path]
}

// findWritable returns the absolute path if c can write that file, or else a directory through which c can replace it, or "".
func (fc fileCache) findWritable(c *syscall.Credential, path string) string {
	protectedBySticky := false // the previous component exists, and belongs to another user
	for ; ; path = filepath.Dir(path) {
		file := fc.lookup(path)
		isProtected := protectedBySticky && file.stat.Mode&unix.S_ISVTX != 0
		isDevice := file.stat.Mode&unix.S_IFMT == unix.S_IFCHR // such as /dev/null
		if file.statErr == nil && (file.stat.Uid == c.Uid || (permits(c, file.stat, unix.W_OK) && !isProtected && !isDevice)) {
			return path
		}

		if file.target != "" && file.target != path && !isProtected {
			if found := fc.findWritable(c, file.target); found != "" {
				return found
			}
		}

		if path == "/" {
			return ""
		}
		protectedBySticky = file.lstatErr == nil && file.lstat.Uid != c.Uid
	}
}

// permits reports whether the mode of file grants c an access, such as unix.W_OK.
func permits(c *syscall.Credential, file unix.Stat_t, access uint32) bool {
	switch {
	case file.Uid == c.Uid:
		access <<= 6
	case isInGroup(c, file.Gid):
		access <<= 3
	}
	return file.Mode&access != 0
}

func owns(c *syscall.Credential, path string) bool {
	var file unix.Stat_t
	return unix.Stat(path, &file) == nil && file.Uid == c.Uid
}

func isInGroup(c *syscall.Credential, gid uint32) bool {
	return c.Gid == gid || slices.Contains(c.Groups, gid)
}
