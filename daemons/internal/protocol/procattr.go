package protocol

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// ProcAttr holds the attributes with which a program is started. With the zero value, the program inherits the node's.
type ProcAttr struct {
	Dir        string              // working directory
	Env        []string            // additional NAME=value entries
	Credential *syscall.Credential // user and groups, which requires CAP_SETUID and CAP_SETGID; nil means those of the node
}

func (m *ProcAttr) transcode(c *Codec) {
	c.Text(&m.Dir)
	c.Texts(&m.Env)
	credential := m.formatCredential()
	c.Text(&credential)
	if c.Decoding && c.Err == nil && m.parseCredential(credential) != nil {
		c.fail()
	}
}

// formatCredential returns the credential as UID:GID[:GROUP...], or "" if there is none.
func (m *ProcAttr) formatCredential() string {
	if m.Credential == nil {
		return ""
	}
	ids := append([]uint32{m.Credential.Uid, m.Credential.Gid}, m.Credential.Groups...)
	text := make([]string, len(ids))
	for i, id := range ids {
		text[i] = strconv.FormatUint(uint64(id), 10)
	}
	return strings.Join(text, ":")
}

var errBadCredential = errors.New("daemons: invalid credential, want UID:GID[:GROUP...]")

func (m *ProcAttr) parseCredential(text string) error {
	m.Credential = nil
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
	m.Credential = &syscall.Credential{Uid: ids[0], Gid: ids[1], Groups: ids[2:]}
	return nil
}

// Args encodes the directory and credential as arguments for the exec helper; see ApplyProcAttr.
func (m *ProcAttr) Args() []string { return []string{m.Dir, m.formatCredential()} }

// ApplyProcAttr changes this process's directory and credentials as encoded by ProcAttr.Args. As in uWSGI, the
// directory is changed first, so it need not be accessible to the new user.
func ApplyProcAttr(args []string) error {
	var m ProcAttr
	if len(args) != 2 || m.parseCredential(args[1]) != nil {
		return errBadCredential
	}
	m.Dir = args[0]
	if m.Dir != "" {
		if err := os.Chdir(m.Dir); err != nil {
			return err
		}
	}
	if m.Credential == nil {
		return nil
	}
	groups := make([]int, len(m.Credential.Groups))
	for i, id := range m.Credential.Groups {
		groups[i] = int(id)
	}
	for _, err := range []error{syscall.Setgroups(groups), syscall.Setgid(int(m.Credential.Gid)), syscall.Setuid(int(m.Credential.Uid))} {
		if err != nil {
			return fmt.Errorf("become user %d: %w", m.Credential.Uid, err)
		}
	}
	return nil
}
