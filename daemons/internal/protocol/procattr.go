package protocol

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/internal/sys/safepath"
)

// ProcAttr holds the attributes with which a program is started. With the zero value, the program inherits the node's.
type ProcAttr struct {
	Dir        string              // working directory
	Env        []string            // additional NAME=value entries; a NAME alone removes the variable
	Credential *syscall.Credential // user and groups, which requires CAP_SETUID and CAP_SETGID; nil means those of the node
}

func (a *ProcAttr) transcode(c *Codec) {
	c.Text(&a.Dir)
	c.Texts(&a.Env)
	credential := a.formatCredential()
	c.Text(&credential)
	if c.Decoding && c.Err == nil && a.parseCredential(credential) != nil {
		c.fail()
	}
}

// formatCredential returns the credential as UID:GID[:GROUP...], or "" if there is none.
func (a *ProcAttr) formatCredential() string {
	if a.Credential == nil {
		return ""
	}
	ids := append([]uint32{a.Credential.Uid, a.Credential.Gid}, a.Credential.Groups...)
	text := make([]string, len(ids))
	for i, id := range ids {
		text[i] = strconv.FormatUint(uint64(id), 10)
	}
	return strings.Join(text, ":")
}

var errBadCredential = errors.New("daemons: invalid credential, want UID:GID[:GROUP...]")

func (a *ProcAttr) parseCredential(text string) error {
	a.Credential = nil
	if text == "" {
		return nil
	}

	var ids []uint32
	for id := range strings.SplitSeq(text, ":") {
		n, err := strconv.ParseUint(id, 10, 32)
		if err != nil {
			return errBadCredential
		}
		ids = append(ids, uint32(n))
	}

	if len(ids) < 2 {
		return errBadCredential
	}
	a.Credential = &syscall.Credential{Uid: ids[0], Gid: ids[1], Groups: ids[2:]}
	return nil
}

// Args encodes the directories and the credential as arguments for the exec helper; see ApplyProcAttr.
func (a *ProcAttr) Args(base BaseDir) []string {
	if filepath.IsAbs(a.Dir) {
		base = BaseDir{}
	}
	return []string{a.Dir, a.formatCredential(), base.Path, strconv.FormatBool(base.IfDeleted), strconv.FormatBool(base.Required)}
}

// ApplyProcAttr changes this process's directory and credentials as encoded by ProcAttr.Args. As in uWSGI, the
// directory is changed first, so it need not be accessible to the new user. If that fails, the new user tries again.
func ApplyProcAttr(args []string) error {
	var attr ProcAttr
	if len(args) != 5 || attr.parseCredential(args[1]) != nil {
		return errBadCredential
	}

	base := BaseDir{Path: args[2], IfDeleted: args[3] == "true", Required: args[4] == "true"}
	baseErr := base.enter(attr.chdirAsNode)
	missingBase := base.check(baseErr)

	attr.Dir = args[0]
	var dirErr error
	if attr.Dir != "" {
		dirErr = attr.chdirAsNode(attr.Dir)
	}

	if attr.Credential == nil {
		return cmp.Or(missingBase, dirErr)
	}

	groups := make([]int, len(attr.Credential.Groups))
	for i, id := range attr.Credential.Groups {
		groups[i] = int(id)
	}

	for _, err := range []error{syscall.Setgroups(groups), syscall.Setgid(int(attr.Credential.Gid)), syscall.Setuid(int(attr.Credential.Uid))} {
		if err != nil {
			return fmt.Errorf("become user %d: %w", attr.Credential.Uid, err)
		}
	}

	baseChanged := false
	if baseErr != nil {
		baseErr = base.enter(os.Chdir)
		baseChanged = baseErr == nil
	}
	if baseErr != nil && missingBase != nil {
		return baseErr
	}
	if dirErr != nil || (baseChanged && attr.Dir != "") {
		return os.Chdir(attr.Dir)
	}
	return nil
}

// chdirAsNode changes the directory before the credential applies. A link of the program's user must not lead it into a
// directory that only the node can reach.
func (a *ProcAttr) chdirAsNode(path string) error {
	if a.Credential == nil {
		return os.Chdir(path)
	}

	dir, err := safepath.OpenDir(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Chdir()
}

// OpenDir opens a directory with O_PATH if a program with these attributes could start in it; see ApplyProcAttr.
func (a *ProcAttr) OpenDir(path string) (dir *os.File, err error) {
	if a.Credential != nil {
		if dir, err := safepath.OpenDir(path); err == nil {
			return dir, nil
		}
	}

	err = capability.AsUser(a.Credential, func() error {
		dir, err = os.OpenFile(path, unix.O_PATH|unix.O_DIRECTORY, 0)
		return err
	})
	return dir, err
}
