package webdav

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// Config is what the ini says of the shares. Sizes and times of zero mean the default.
type Config struct {
	Mounts   []Mount
	ReadOnly []Line // prefixes of mounts that nobody changes

	Symlinks    string        // what links do: "inside" (default) the share they work, "deny" nowhere, "follow" everywhere
	Dotfiles    string        // "hide" (default) them from listings for people, "allow", or "deny" them for everybody
	Deny        []Line        // patterns of names that are not there, as ._*
	Sync        string        // before an upload is answered its data is on disk ("data", default), that and its times ("full"), or maybe not ("none")
	Props       string        // where dead properties are: "auto" (default), "xattr", "sidecar" files, or "off"
	Infinity    int           // most entries of an answer to PROPFIND with Depth infinity; 0: refused
	LockTimeout time.Duration // most time a lock lasts until it is refreshed; default 1 h
	Quotas      []Quota       // of shares
	HomeQuotas  []Quota       // of what is below PrincipalBase and the name of a user
	LockCheck   string        // in a cluster, who writes asks the "leader" (default) what is locked, or looks in the "local" table

	CSS, Javascript []string // addresses that the listing for people names
	Div             string   // id of the div around that listing
	DirectoryClass  string   // class of directories in it; default "directory"
	PrincipalBase   string   // before the name of a user: the path of its principal; where a letter or digit is last, a slash is meant behind it
	Homes           string   // what is below these is for the user alone ("private", default) or for all ("shared")
	Options         []string // tokens for the DAV line of OPTIONS
	Constants       []Constant
	Types           []Type   // more elements of resourcetype
	SkipProps       []string // NAMESPACE|NAME or NAME: dead properties that nobody sees
}

// Mount gives the paths under a prefix to a directory.
type Mount struct {
	Prefix string // such as /docs; "/" is everything
	Dir    string
	Where  string // file:line
}

// Line is one of the values of an option.
type Line struct {
	Text  string
	Where string // file:line
}

// Scope says which resources something is about.
type Scope uint8

// The scopes.
const (
	All Scope = iota
	Collections
	Objects
)

// Constant is a property with the same value everywhere.
type Constant struct {
	Scope       Scope
	Space, Name string
	Kind        string // "text", "href", or "comp": a list of names, separated by commas
	Value       string
}

// Type is one more element of resourcetype.
type Type struct {
	Scope       Scope
	Space, Name string
}

// Check says what is wrong with c.
func (c Constant) Check() error { return checkName(c.Space, c.Name) }

// Check says what is wrong with t.
func (t Type) Check() error { return checkName(t.Space, t.Name) }

func checkName(space, name string) error {
	switch {
	case !isLocalName(name):
		return fmt.Errorf("%q is no name of an XML element", name)
	case space == davxml.Namespace && slices.Contains(computed, name):
		return fmt.Errorf("the server tells %s itself", name)
	}
	return nil
}

// computed are the properties of DAV: that depend on the resource.
var computed = []string{
	"resourcetype", "getlastmodified", "creationdate", "getetag", "getcontentlength", "getcontenttype", "supportedlock", "lockdiscovery",
	"quota-available-bytes", "quota-used-bytes",
}

// Check reports every mistake in c.
func (c Config) Check() error {
	var mistakes []error
	for _, choice := range []struct {
		option, value string
		of            []string
	}{
		{"webdav-symlinks", c.Symlinks, []string{"", linksInside, linksDeny, linksFollow}},
		{"webdav-dotfiles", c.Dotfiles, []string{"", dotHide, dotAllow, dotDeny}},
		{"webdav-sync", c.Sync, []string{"", syncData, syncFull, syncNone}},
		{"webdav-homes", c.Homes, []string{"", homesPrivate, homesShared}},
		{"webdav-props", c.Props, []string{"", propsAuto, propsXattr, propsSidecar, propsOff}},
		{"webdav-lock-check", c.LockCheck, []string{"", checkLeader, checkLocal}},
	} {
		if !slices.Contains(choice.of, choice.value) {
			mistakes = append(mistakes, fmt.Errorf("%s: %q is none of %s", choice.option, choice.value, strings.Join(choice.of[1:], ", ")))
		}
	}
	for _, pattern := range c.Deny {
		if _, err := path.Match(pattern.Text, ""); err != nil {
			mistakes = append(mistakes, fmt.Errorf("%s: webdav-deny: %q is no pattern: a [ lacks its ]", pattern.Where, pattern.Text))
		}
	}
	if c.LockTimeout < 0 || c.LockTimeout > mostLockTimeout {
		mistakes = append(mistakes, fmt.Errorf("webdav-lock-timeout: %v is not between 0 and a week", c.LockTimeout))
	}
	if len(c.HomeQuotas) > 0 && c.PrincipalBase == "" {
		mistakes = append(mistakes, errors.New("webdav-home-quota: without webdav-principal-base users have no homes"))
	}
	if err := c.checkBase(); err != nil {
		mistakes = append(mistakes, err)
	}
	return errors.Join(append(mistakes, c.checkMounts()...)...)
}

// checkBase wants homes where clients can come: elsewhere none would be private.
func (c Config) checkBase() error {
	base := c.principalBase()
	if base == "" || len(c.Mounts) == 0 {
		return nil
	}
	if cleaned := path.Clean(base); base != cleaned && base != cleaned+"/" || base[0] != '/' {
		return fmt.Errorf("webdav-principal-base: %q is no path from the root on, such as /users/, without . and .. and with single slashes", c.PrincipalBase)
	}
	if !slices.ContainsFunc(c.Mounts, func(m Mount) bool {
		top := m.prefix() + "/"
		return strings.HasPrefix(base, top) || strings.HasPrefix(top, base) // a share can be the home of one user
	}) {
		return fmt.Errorf("webdav-principal-base: %q is in no webdav-mount", c.PrincipalBase)
	}
	return nil
}

// principalBase is the path before the name of a user. Who writes /users means /users/NAME, and who writes /home- means /home-NAME.
func (c Config) principalBase() string {
	last, _ := utf8.DecodeLastRuneInString(c.PrincipalBase)
	if unicode.IsLetter(last) || unicode.IsDigit(last) {
		return c.PrincipalBase + "/"
	}
	return c.PrincipalBase
}

func (c Config) checkMounts() (mistakes []error) {
	prefixes := map[string]string{}
	for _, m := range c.Mounts {
		prefix := m.prefix()
		switch first, twice := prefixes[prefix]; {
		case !strings.HasPrefix(m.Prefix, "/") || m.Dir == "":
			mistakes = append(mistakes, fmt.Errorf("%s: a webdav-mount is /PREFIX=DIRECTORY, or DIRECTORY alone", m.Where))
		case twice:
			mistakes = append(mistakes, fmt.Errorf("%s: %s has a directory since %s", m.Where, m.Prefix, first))
		case !isAbsent(m.Dir) && !isDirectory(m.Dir):
			mistakes = append(mistakes, fmt.Errorf("%s: %s is no directory", m.Where, m.Dir))
		}
		prefixes[prefix] = m.Where
	}
	for _, quota := range c.Quotas {
		if _, ok := prefixes[Mount{Prefix: quota.Of}.prefix()]; !ok && quota.Of != "" {
			mistakes = append(mistakes, fmt.Errorf("%s: webdav-quota: %q is the prefix of no webdav-mount", quota.Where, quota.Of))
		}
	}
	for _, readOnly := range c.ReadOnly {
		if _, ok := prefixes[Mount{Prefix: readOnly.Text}.prefix()]; !ok {
			mistakes = append(mistakes, fmt.Errorf("%s: webdav-readonly: %q is the prefix of no webdav-mount", readOnly.Where, readOnly.Text))
		}
	}
	return mistakes
}

// prefix is what paths of the mount begin with, before a slash.
func (m Mount) prefix() string { return strings.TrimRight(path.Clean("/"+m.Prefix), "/") }

func isAbsent(name string) bool {
	_, err := os.Stat(name)
	return errors.Is(err, os.ErrNotExist) // it may come later
}

func isDirectory(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}

const (
	linksInside, linksDeny, linksFollow           = "inside", "deny", "follow"
	dotHide, dotAllow, dotDeny                    = "hide", "allow", "deny"
	syncData, syncFull, syncNone                  = "data", "full", "none"
	homesPrivate, homesShared                     = "private", "shared"
	propsAuto, propsXattr, propsSidecar, propsOff = "auto", "xattr", "sidecar", "off"
	checkLeader, checkLocal                       = "leader", "local"
	defaultLockTimeout, mostLockTimeout           = time.Hour, 7 * 24 * time.Hour
	constantText, constantHref, constantComp      = "text", "href", "comp"
)

func (c Config) withDefaults() Config {
	for _, d := range []struct {
		value     *string
		otherwise string
	}{
		{&c.Symlinks, linksInside}, {&c.Dotfiles, dotHide}, {&c.Sync, syncData}, {&c.Props, propsAuto}, {&c.DirectoryClass, "directory"}, {&c.Homes, homesPrivate},
	} {
		if *d.value == "" {
			*d.value = d.otherwise
		}
	}
	if c.LockTimeout == 0 {
		c.LockTimeout = defaultLockTimeout
	}
	c.PrincipalBase = c.principalBase()
	return c
}

// LocksHere says whether who writes looks for locks in this node's own table alone.
func (c Config) LocksHere() bool { return c.LockCheck == checkLocal }

// top names a directory by shares: the one that is around all others that it is in, with the way from there. Two slashes
// stand between, as in no path of a client.
func (c Config) top(dir string) string {
	dir = clean(dir)
	around, way := Mount{}, ""
	for _, m := range c.Mounts {
		rest, ok := strings.CutPrefix(dir, strings.TrimRight(clean(m.Dir), "/"))
		if ok && (rest == "" || rest[0] == '/') && (around.Dir == "" || len(rest) > len(way) || len(rest) == len(way) && m.prefix() < around.prefix()) {
			around, way = m, rest
		}
	}
	return around.prefix() + "/" + way
}

// clean makes a path that a later change of directory does not change the meaning of.
func clean(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		return abs
	}
	return filepath.Clean(dir)
}
