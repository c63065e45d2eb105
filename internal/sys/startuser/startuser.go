// Package startuser remembers the user and group that started the node, which the magic variables %u, %U, %g and %G name.
//
// The options uid and gid change both for good. A reload reads the configuration in a child process, and an upgrade in a
// new binary, so the node passes the original IDs to them in the environment.
package startuser

import (
	"fmt"
	"os"
	"os/user"
	"strconv"
)

// Env is the environment variable that holds the IDs as UID:GID. Other versions read it, so it must not change.
const Env = "COHORT_STARTED_AS"

var startUID, startGID = parse(os.Getenv(Env))

// parse returns the IDs in a value of Env or, if it has none, those of this process.
func parse(value string) (uid, gid int) {
	if _, err := fmt.Sscanf(value, "%d:%d", &uid, &gid); err != nil {
		return os.Getuid(), os.Getgid()
	}
	return uid, gid
}

// EnvValue returns the value of Env for a process that reads the configuration on behalf of this node.
func EnvValue() string { return UID() + ":" + GID() }

// UID returns the user ID.
func UID() string { return strconv.Itoa(startUID) }

// GID returns the group ID.
func GID() string { return strconv.Itoa(startGID) }

// User returns the name of the user, or "" if it has none.
func User() string {
	u, err := user.LookupId(UID())
	if err != nil {
		return ""
	}
	return u.Username
}

// Group returns the name of the group, or "" if it has none.
func Group() string {
	g, err := user.LookupGroupId(GID())
	if err != nil {
		return ""
	}
	return g.Name
}
