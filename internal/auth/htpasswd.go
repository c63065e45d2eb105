package auth

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"strings"

	"github.com/cohortd/cohort/router"
)

// htpasswd is a file of users, read again when it changes.
type htpasswd struct {
	nobody
	Common
	path   string
	file   *router.Watched[*users]
	hashes *gate
}

// newHashGate lets as many slow hashes work at once as there are processors, and a few more wait.
func newHashGate() *gate {
	busy := runtime.GOMAXPROCS(0)
	return newGate(busy, 4*busy)
}

// Authenticate implements Authenticator. Who is not there costs as long as who is.
func (h *htpasswd) Authenticate(_ context.Context, c Credentials) Result {
	table, err := h.file.Value()
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Result{Reason: err.Error(), idle: true}
	case err != nil:
		return Result{Outcome: Unavailable, Reason: err.Error()}
	}
	_, known := table.byName[c.User]
	v, able := verifierOf(table, c.User)
	is := v.check != nil && v.check(c.Password)
	switch {
	case !known:
		return Result{Reason: "unknown user"}
	case !able:
		return Result{Reason: "the account is locked, or its hash is not understood"}
	case !is:
		return Result{Reason: "wrong password", Known: true}
	}
	return Result{Outcome: Accept, User: c.User}
}

// gateFor has those wait for their turn whose hash is a slow one.
func (h *htpasswd) gateFor(c Credentials) *gate {
	table, err := h.file.Value()
	if err != nil {
		return nil
	}
	if v, _ := verifierOf(table, c.User); v.slow {
		return h.hashes
	}
	return nil
}

// version is that of the file's text: what was remembered of another one does not count.
func (h *htpasswd) version() uint64 {
	table, err := h.file.Value()
	if err != nil {
		return 0
	}
	return table.version
}

// users is one state of such a file.
type users struct {
	version uint64
	byName  map[string]verifier
	decoy   verifier // of the kind that most have, for a user that is not there
	strange []string // what to tell of lines, with their numbers
}

// verifierOf is what a user's password is held against. Who cannot log in has the decoy.
func verifierOf(table *users, user string) (v verifier, able bool) {
	v = table.byName[user]
	if able = v.check != nil; !able {
		v = table.decoy
	}
	return v, able
}

// readUsers reads lines of USER:HASH. Unlike in uWSGI a line that is not understood is passed over, and so
// keeps out only its own user.
func readUsers(path string, text []byte, maxCost int) (*users, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err
	case info.Mode().Perm()&0o002 != 0:
		return nil, fmt.Errorf("%s can be written by everybody: chmod o-w %s", path, path)
	}
	sum := sha256.Sum256(text)
	table := &users{version: binary.BigEndian.Uint64(sum[:]), byName: map[string]verifier{}}
	kinds := map[string]int{}
	n := 0
	for line := range strings.Lines(string(text)) {
		n++
		line = strings.TrimRight(line, "\r\n")
		if strings.TrimSpace(line) == "" || strings.HasPrefix(line, "#") {
			continue
		}
		v, err := table.read(line, maxCost)
		if err != nil {
			table.strange = append(table.strange, fmt.Sprintf("line %d: %v", n, err))
		}
		if v.check == nil {
			continue
		}
		if kinds[v.kind]++; kinds[v.kind] > kinds[table.decoy.kind] {
			table.decoy = v
		}
	}
	if weak := kinds[kindDES]; weak > 0 {
		table.strange = append(table.strange, fmt.Sprintf("%d passwords are kept by DES, which guessing finds within hours: htpasswd -B makes better ones", weak))
	}
	return table, nil
}

// read takes in one line. Of two lines for one user the first counts.
func (t *users) read(line string, maxCost int) (verifier, error) {
	name, hash, ok := strings.Cut(line, ":")
	if !ok || name == "" {
		return verifier{}, errors.New("it is not USER:HASH")
	}
	if _, twice := t.byName[name]; twice {
		return verifier{}, fmt.Errorf("%s is there already, and the first line counts", name)
	}
	hash, _, _ = strings.Cut(hash, ":") // what follows is for other programs
	v, err := newVerifier(hash, maxCost)
	if err != nil {
		err = fmt.Errorf("%s cannot log in: %w", name, err)
	}
	t.byName[name] = v
	return v, err
}
