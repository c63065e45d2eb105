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

// htpasswdBackend is a file of users, read again when it changes.
type htpasswdBackend struct {
	denyAllBackend
	Common
	path    string
	file    *router.Watched[*userTable]
	hashSem *semaphore
}

// newHashSemaphore lets as many slow hashes work at once as there are processors, and a few more wait.
func newHashSemaphore() *semaphore {
	busy := runtime.GOMAXPROCS(0)
	return newSemaphore(busy, 4*busy)
}

// Authenticate implements Authenticator. Who is not there costs as long as who is.
func (h *htpasswdBackend) Authenticate(_ context.Context, c Credentials) Result {
	table, err := h.file.Value()
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Result{Reason: err.Error(), unchecked: true}
	case err != nil:
		return Result{Outcome: Unavailable, Reason: err.Error()}
	}
	_, known := table.byName[c.User]
	v, canLogIn := verifierForUser(table, c.User)
	matches := v.check != nil && v.check(c.Password)
	switch {
	case !known:
		return Result{Reason: "unknown user"}
	case !canLogIn:
		return Result{Reason: "the account is locked, or its hash is not understood"}
	case !matches:
		return Result{Reason: "wrong password", UserExists: true}
	}
	return Result{Outcome: Accept, User: c.User}
}

// semaphoreFor has those wait for their turn whose hash is a slow one.
func (h *htpasswdBackend) semaphoreFor(c Credentials) *semaphore {
	table, err := h.file.Value()
	if err != nil {
		return nil
	}
	if v, _ := verifierForUser(table, c.User); v.slow {
		return h.hashSem
	}
	return nil
}

// backendVersion is that of the file's text: what was remembered of another one does not count.
func (h *htpasswdBackend) backendVersion() uint64 {
	table, err := h.file.Value()
	if err != nil {
		return 0
	}
	return table.version
}

// userTable is one state of such a file.
type userTable struct {
	version  uint64
	byName   map[string]passwordVerifier
	dummy    passwordVerifier // of the kind that most have, for a user that is not there
	warnings []string         // what to tell of lines, with their numbers
}

// verifierForUser is what a user's password is held against. Who cannot log in has the decoy.
func verifierForUser(table *userTable, user string) (v passwordVerifier, canLogIn bool) {
	v = table.byName[user]
	if canLogIn = v.check != nil; !canLogIn {
		v = table.dummy
	}
	return v, canLogIn
}

// parseHtpasswd reads lines of USER:HASH. Unlike in uWSGI a line that is not understood is passed over, and so
// keeps out only its own user.
func parseHtpasswd(path string, text []byte, maxCost int) (*userTable, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err
	case info.Mode().Perm()&0o002 != 0:
		return nil, fmt.Errorf("%s can be written by everybody: chmod o-w %s", path, path)
	}
	sum := sha256.Sum256(text)
	table := &userTable{version: binary.BigEndian.Uint64(sum[:]), byName: map[string]passwordVerifier{}}
	kinds := map[string]int{}
	n := 0
	for line := range strings.Lines(string(text)) {
		n++
		line = strings.TrimRight(line, "\r\n")
		if strings.TrimSpace(line) == "" || strings.HasPrefix(line, "#") {
			continue
		}
		v, err := table.addLine(line, maxCost)
		if err != nil {
			table.warnings = append(table.warnings, fmt.Sprintf("line %d: %v", n, err))
		}
		if v.check == nil {
			continue
		}
		if kinds[v.kind]++; kinds[v.kind] > kinds[table.dummy.kind] {
			table.dummy = v
		}
	}
	if weak := kinds[kindDES]; weak > 0 {
		table.warnings = append(table.warnings, fmt.Sprintf("%d passwords are kept by DES, which guessing finds within hours: htpasswd -B makes better ones", weak))
	}
	return table, nil
}

// addLine takes in one line. Of two lines for one user the first counts.
func (t *userTable) addLine(line string, maxCost int) (passwordVerifier, error) {
	name, hash, ok := strings.Cut(line, ":")
	if !ok || name == "" {
		return passwordVerifier{}, errors.New("it is not USER:HASH")
	}
	if _, duplicate := t.byName[name]; duplicate {
		return passwordVerifier{}, fmt.Errorf("%s is there already, and the first line counts", name)
	}
	hash, _, _ = strings.Cut(hash, ":") // what follows is for other programs
	v, err := newVerifier(hash, maxCost)
	if err != nil {
		err = fmt.Errorf("%s cannot log in: %w", name, err)
	}
	t.byName[name] = v
	return v, err
}
