package procsetup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/sys/capability"
)

// daemonUserAdvice ends the errors about uid and gid, which under uWSGI select the user of the application.
const daemonUserAdvice = "To change only the user of applications and daemons, replace uid and gid with daemons-uid"

var errCannotSwitchUser = errors.New("the node cannot switch users without CAP_SETUID, CAP_SETGID and CAP_KILL; " +
	"run the programs on a node that has them, such as a voter under the packaged unit, or name the node's own user")

// prepareDaemonUser checks that this process, which has the privileges of the node, can apply daemons-uid. It creates the
// directories for the sockets of applications and mules.
func prepareDaemonUser(cfg *config.Config) error {
	user := cfg.DaemonUser
	var err error
	switch {
	case user.Credential == nil:
	case !capability.CanSwitchUser():
		err = errCannotSwitchUser
	case isInGroup(user.Credential, uint32(os.Getegid())):
		err = fmt.Errorf("user %s is in the node's group %d, which has access to the node's files; remove it from that group", user.Name, os.Getegid())
	case len(cfg.Apps)+len(cfg.Mules) > 0:
		err = makeRunDirs(cfg)
	}

	if err != nil {
		return fmt.Errorf("%s: daemons-uid: %w", user.Where, err)
	}
	return nil
}

// makeRunDirs creates Config.RunDir and Config.AppDir. Through its group, the node can create files for the user in the first, and
// examine the sockets in the second.
func makeRunDirs(cfg *config.Config) error {
	err := makeParents(cfg.RunDir())
	if err == nil {
		err = makeDir(cfg.RunDir(), 0o771)
	}
	if err != nil {
		return fmt.Errorf("%w; %s must exist and be writable by the node's user", err, config.RunRoot)
	}

	return capability.CreateFor(cfg.DaemonUser.Credential, func() error { return makeDir(cfg.AppDir(), 0o710) })
}

// makeDir ensures that dir exists with the group of this process, and with mode regardless of the umask.
func makeDir(dir string, mode fs.FileMode) error {
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := os.Chown(dir, -1, os.Getegid()); err != nil {
		return err
	}
	return os.Chmod(dir, mode)
}
