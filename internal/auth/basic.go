package auth

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/cohortd/cohort/router"
)

// Basic is what rules can name of passwords in the rules themselves and in files.
func Basic(s *Stack) router.Menu {
	hashSem := newHashSemaphore() // one for all files: they share the processors
	return s.Menu(map[string]Build{"basicauth": func(args string, scope *router.Scope) (Authenticator, error) {
		return buildBasic(args, scope, hashSem)
	}})
}

// buildBasic is basicauth:REALM,USER:PASSWORD, basicauth:REALM,FILE[;KEY=VALUE...], or basicauth:REALM, which refuses
// everybody. Neither part is expanded.
func buildBasic(args string, s *router.Scope, hashSem *semaphore) (Authenticator, error) {
	realm, arg, ok := strings.Cut(args, ",")
	switch {
	case !ok:
		return nil, errors.New("it needs REALM,USER:PASSWORD or REALM,FILE; REALM, alone refuses everybody")
	case hasControl(realm):
		return nil, errors.New("the realm has a control byte in it")
	case arg == "":
		return denyAllBackend{realm}, nil
	}
	user, password, inline := strings.Cut(arg, ":")
	switch {
	case inline && (user == "" || password == ""):
		return nil, fmt.Errorf("the user or the password is empty, and nobody can log in that way; basicauth:%s, refuses everybody", realm)
	case inline:
		return &singleUserBackend{denyAllBackend{realm}, user, digest(arg)}, nil
	}
	return buildHtpasswd(realm, arg, s, hashSem)
}

// htpasswdCacheTTL is how long a good login by a file is remembered: it costs no more than memory, since a change of
// the file ends it.
const htpasswdCacheTTL = 300 * time.Second

// buildHtpasswd checks the file when the rules are compiled: what is wrong with it is told then, but for one that does
// not exist yet.
func buildHtpasswd(realm, arg string, s *router.Scope, hashSem *semaphore) (Authenticator, error) {
	path, rest, _ := strings.Cut(arg, ";")
	keys, err := ParseKeyValues(rest, ';', "maxcost")
	if err != nil {
		return nil, err
	}
	common, err := ParseBackendOptions(keys)
	if err != nil {
		return nil, err
	}
	if keys["cache"] == "" {
		common.Cache = htpasswdCacheTTL
	}
	common.MaxConcurrent, common.MaxQueued = 0, 0 // only slow hashes wait
	maxCost, err := parseMaxCost(keys)
	if err != nil {
		return nil, err
	}
	read := func(text []byte) (*userTable, error) { return parseHtpasswd(path, text, maxCost) }
	h := &htpasswdBackend{denyAllBackend{realm}, common, path, router.Watch(path, read), hashSem}
	table, err := h.file.Value()
	switch {
	case errors.Is(err, fs.ErrNotExist):
		s.Notice("%s: there is no file %s: everybody is refused until there is one", s.Action, path)
	case err != nil:
		return nil, err
	default:
		for _, line := range table.warnings {
			s.Notice("%s: %s: %s", s.Action, path, line)
		}
	}
	return h, nil
}

// parseMaxCost reads the bound of bcrypt's cost.
func parseMaxCost(keys map[string]string) (int, error) {
	text, ok := keys["maxcost"]
	if !ok {
		return defaultMaxBcryptCost, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < bcrypt.MinCost || n > bcrypt.MaxCost {
		return 0, fmt.Errorf("maxcost=%s: it is a cost of bcrypt, from %d to %d", text, bcrypt.MinCost, bcrypt.MaxCost)
	}
	return n, nil
}

// denyAllBackend is a realm that nobody belongs to.
type denyAllBackend struct{ realm string }

func (denyAllBackend) Scheme() string      { return "Basic" }
func (n denyAllBackend) Challenge() string { return BasicChallenge(n.realm) }
func (denyAllBackend) Authenticate(context.Context, Credentials) Result {
	return Result{Reason: "the rule refuses everybody"}
}

// singleUserBackend knows one user, whose password stands in the rule.
type singleUserBackend struct {
	denyAllBackend
	user string
	want [sha256.Size]byte
}

func (u *singleUserBackend) Authenticate(_ context.Context, c Credentials) Result {
	got := digest(c.User + ":" + c.Password)
	if subtle.ConstantTimeCompare(got[:], u.want[:]) == 1 {
		return Result{Outcome: Accept, User: u.user}
	}
	return Result{Reason: "wrong user or password", UserExists: subtle.ConstantTimeCompare([]byte(c.User), []byte(u.user)) == 1}
}

// digest makes texts of all lengths equally long, so that comparing them tells nothing of their lengths.
func digest(text string) [sha256.Size]byte { return sha256.Sum256([]byte(text)) }
