package config

import (
	"errors"
	"strings"

	"github.com/cohortd/cohort/internal/webdav"
)

// webdavParser parses the options for WebDAV shares.
type webdavParser struct {
	*parserState
}

// maxPropfindEntries bounds how long one answer to a client may become.
const maxPropfindEntries = 1 << 20

// options makes the rows of shares. The names are those of uWSGI's plugin, as far as it has them.
func (p *webdavParser) options() []option {
	w := &p.config.WebDAV
	rows := []option{
		{name: "webdav-mount", help: "[/PREFIX=]DIRECTORY: a share, the files of modifier1 35; without a prefix it has all paths", kind: kindList, set: p.setShare},
		{name: "webdav-readonly", help: "/PREFIX: the share of this prefix is for reading only", kind: kindList, set: addLine(&w.ReadOnly)},
		{name: "webdav-symlinks", help: "inside|deny|follow: links work where they lead to something in the share, nowhere, or wherever they lead", defaultText: "inside", set: setString(&w.Symlinks)},
		{name: "webdav-dotfiles", help: "hide|allow|deny: names that begin with a dot are left out of pages for people, are like any other, or are not there", defaultText: "hide", set: setString(&w.Dotfiles)},
		{name: "webdav-deny", help: "PATTERN: names that are not there and cannot be made, such as ._*", kind: kindList, set: addLine(&w.Deny)},
		{name: "webdav-sync", help: "data|full|none: before a change is answered it is on disk, with all its times, or maybe not", defaultText: "data", set: setString(&w.Sync)},
		{name: "webdav-props", help: "auto|xattr|sidecar|off: properties that clients set are attributes of the files, with files .cohort-dav/* where there is no room; attributes alone; such files alone; or refused", defaultText: "auto", set: setString(&w.Props)},
		{name: "webdav-infinity", help: "N: answer PROPFIND with Depth infinity, with so many entries at most", defaultText: "refused", set: setInt(&w.Infinity, 1, maxPropfindEntries)},
		{name: "webdav-quota", help: "[/PREFIX=]SIZE: the files in the share of this prefix, or in each, have so many bytes at most, in steps of 4K", kind: kindList, set: addQuota(&w.Quotas)},
		{name: "webdav-home-quota", help: "[USER=]SIZE: the same for what is below webdav-principal-base and the name of this user, or of each", kind: kindList, set: addQuota(&w.HomeQuotas)},
		{name: "webdav-lock-timeout", help: "TIME: most time that a lock lasts until it is refreshed, up to a week", defaultText: "1h", set: setPositiveDuration(&w.LockTimeout)},
		{name: "webdav-lock-check", help: "leader|local: in a cluster, who writes asks the leader what is locked, or looks on this node alone, which is faster and may miss a lock of the last moment", defaultText: "leader", set: setString(&w.LockCheck)},
		{name: "webdav-css", help: "URL: a style sheet of the pages for people", kind: kindList, set: appendString(&w.CSS)},
		{name: "webdav-javascript", aliases: []string{"webdav-js"}, help: "URL: a script of the pages for people", kind: kindList, set: appendString(&w.Javascript)},
		{name: "webdav-div", help: "ID: of the div around the list in them", set: setString(&w.Div)},
		{name: "webdav-class-directory", help: "CLASS: of directories in the list", defaultText: "directory", set: setString(&w.DirectoryClass)},
		{name: "webdav-principal-base", help: "/PATH/: before the name of a user: its current-user-principal, and the directory of its address books and calendars", set: setString(&w.PrincipalBase)},
		{name: "webdav-homes", help: "private|shared: what is below webdav-principal-base and the name of a user is for this user alone, or for all", defaultText: "private", set: setString(&w.Homes)},
		{name: "webdav-add-option", help: "TOKEN: one more of the line DAV of OPTIONS", kind: kindList, set: appendString(&w.Options)},
		{name: "webdav-skip-prop", help: "[NAMESPACE|]NAME: a property set by clients that nobody is shown", kind: kindList, set: appendString(&w.SkipProps)},
		{name: "webdav-lock-cache", help: "NAME: accepted; uWSGI does not use it either", noOp: true, set: ignore},
	}
	for _, of := range []struct {
		word, what string
		scope      webdav.Scope
	}{{"", "everything", webdav.All}, {"collection-", "directories", webdav.Collections}, {"object-", "files", webdav.Objects}} {
		name := "webdav-add-" + of.word + "prop"
		rows = append(rows,
			option{name: name, help: "NAMESPACE NAME [TEXT]: a property of " + of.what, kind: kindList, set: p.setConstantProp(of.scope, "text")},
			option{name: name + "-href", help: "NAMESPACE NAME URL: the same, with a DAV:href", kind: kindList, set: p.setConstantProp(of.scope, "href")},
			option{name: name + "-comp", help: "NAMESPACE NAME NAME,...: the same, with a list of comp", kind: kindList, set: p.setConstantProp(of.scope, "comp")},
			option{name: "webdav-add-rtype-" + of.word + "prop", help: "NAMESPACE NAME: one more element of the resourcetype of " + of.what, kind: kindList, set: p.setResourceType(of.scope)})
	}
	for i := range rows {
		rows[i].group = groupWebDAV
	}
	return rows
}

func (p *webdavParser) setShare(e entry) error {
	prefix, dir, ok := strings.Cut(e.value, "=")
	if !ok {
		prefix, dir = "/", e.value
	}
	p.config.WebDAV.Mounts = append(p.config.WebDAV.Mounts, webdav.Mount{Prefix: prefix, Dir: dir, Where: e.position.String()})
	return nil
}

func addLine(p *[]webdav.Line) func(entry) error {
	return func(e entry) error {
		*p = append(*p, webdav.Line{Text: e.value, Where: e.position.String()})
		return nil
	}
}

// maxQuota is the largest quota: 8 EiB are more than a number has.
const maxQuota = 1 << 60

func addQuota(p *[]webdav.Quota) func(entry) error {
	return func(e entry) error {
		of, size := "", e.value
		if i := strings.LastIndexByte(size, '='); i >= 0 {
			of, size = size[:i], size[i+1:]
		}
		n, err := parseSize(size, maxQuota)
		*p = append(*p, webdav.Quota{Of: of, Bytes: int64(n), Where: e.position.String()})
		return err
	}
}

func (p *webdavParser) setConstantProp(scope webdav.Scope, kind string) func(entry) error {
	return func(e entry) error {
		words := strings.SplitN(e.value, " ", 3)
		if len(words) < 2 || kind != "text" && len(words) < 3 {
			return errors.New("it needs a namespace, a name and a value, with a space between")
		}
		words = append(words, "")
		c := webdav.Constant{Scope: scope, Space: words[0], Name: words[1], Kind: kind, Value: words[2]}
		p.config.WebDAV.Constants = append(p.config.WebDAV.Constants, c)
		return c.Check()
	}
}

func (p *webdavParser) setResourceType(scope webdav.Scope) func(entry) error {
	return func(e entry) error {
		space, name, ok := strings.Cut(e.value, " ")
		if !ok {
			return errors.New("it needs a namespace and a name, with a space between")
		}
		t := webdav.Type{Scope: scope, Space: space, Name: name}
		p.config.WebDAV.Types = append(p.config.WebDAV.Types, t)
		return t.Check()
	}
}
