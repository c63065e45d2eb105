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
	hashes := newHashGate() // one for all files: they share the processors
	return s.Menu(map[string]Build{"basicauth": func(args string, scope *router.Scope) (Authenticator, error) {
		return buildBasic(args, scope, hashes)
	}})
}

// buildBasic is basicauth:REALM,USER:PASSWORD, basicauth:REALM,FILE[;KEY=VALUE...], or basicauth:REALM, which refuses
// everybody. Neither part is expanded.
func buildBasic(args string, s *router.Scope, hashes *gate) (Authenticator, error) {
	realm, arg, ok := strings.Cut(args, ",")
	switch {
	case !ok:
		return nil, errors.New("it needs REALM,USER:PASSWORD or REALM,FILE; REALM, alone refuses everybody")
	case hasControl(realm):
		return nil, errors.New("the realm has a control byte in it")
	case arg == "":
		return nobody{realm}, nil
	}
	user, password, inline := strings.Cut(arg, ":")
	switch {
	case inline && (user == "" || password == ""):
		return nil, fmt.Errorf("the user or the password is empty, and nobody can log in that way; basicauth:%s, refuses everybody", realm)
	case inline:
		return &single{nobody{realm}, user, digest(arg)}, nil
	}
	return buildFile(realm, arg, s, hashes)
}

// cacheOfFile is how long a good login by a file is remembered: it costs no more than memory, since a change of
// the file ends it.
const cacheOfFile = 300 * time.Second

// buildFile checks the file when the rules are compiled: what is wrong with it is told then, but for one that does
// not exist yet.
func buildFile(realm, arg string, s *router.Scope, hashes *gate) (Authenticator, error) {
	path, rest, _ := strings.Cut(arg, ";")
	keys, err := Keys(rest, ';', "maxcost")
	if err != nil {
		return nil, err
	}
	common, err := ReadCommon(keys)
	if err != nil {
		return nil, err
	}
	if keys["cache"] == "" {
		common.Cache = cacheOfFile
	}
	common.Slots, common.Queue = 0, 0 // only slow hashes wait
	maxCost, err := readMaxCost(keys)
	if err != nil {
		return nil, err
	}
	read := func(text []byte) (*users, error) { return readUsers(path, text, maxCost) }
	h := &htpasswd{nobody{realm}, common, path, router.Watch(path, read), hashes}
	table, err := h.file.Value()
	switch {
	case errors.Is(err, fs.ErrNotExist):
		s.Notice("%s: there is no file %s: everybody is refused until there is one", s.Action, path)
	case err != nil:
		return nil, err
	default:
		for _, line := range table.strange {
			s.Notice("%s: %s: %s", s.Action, path, line)
		}
	}
	return h, nil
}

// readMaxCost reads the bound of bcrypt's cost.
func readMaxCost(keys map[string]string) (int, error) {
	text, ok := keys["maxcost"]
	if !ok {
		return costliestBcrypt, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < bcrypt.MinCost || n > bcrypt.MaxCost {
		return 0, fmt.Errorf("maxcost=%s: it is a cost of bcrypt, from %d to %d", text, bcrypt.MinCost, bcrypt.MaxCost)
	}
	return n, nil
}

// nobody is a realm that nobody belongs to.
type nobody struct{ realm string }

func (nobody) Scheme() string      { return "Basic" }
func (n nobody) Challenge() string { return BasicChallenge(n.realm) }
func (nobody) Authenticate(context.Context, Credentials) Result {
	return Result{Reason: "the rule refuses everybody"}
}

// single knows one user, whose password stands in the rule.
type single struct {
	nobody
	user string
	want [sha256.Size]byte
}

func (u *single) Authenticate(_ context.Context, c Credentials) Result {
	got := digest(c.User + ":" + c.Password)
	if subtle.ConstantTimeCompare(got[:], u.want[:]) == 1 {
		return Result{Outcome: Accept, User: u.user}
	}
	return Result{Reason: "wrong user or password", Known: subtle.ConstantTimeCompare([]byte(c.User), []byte(u.user)) == 1}
}

// digest makes texts of all lengths equally long, so that comparing them tells nothing of their lengths.
func digest(text string) [sha256.Size]byte { return sha256.Sum256([]byte(text)) }
