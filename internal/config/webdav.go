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

// mostTold bounds how long one answer to a client may become.
const mostTold = 1 << 20

// options makes the rows of shares. The names are those of uWSGI's plugin, as far as it has them.
func (r *webdavParser) options() []option {
	w := &r.config.WebDAV
	rows := []option{
		{name: "webdav-mount", help: "[/PREFIX=]DIRECTORY: a share, the files of modifier1 35; without a prefix it has all paths", kind: list, set: r.setShare},
		{name: "webdav-readonly", help: "/PREFIX: the share of this prefix is for reading only", kind: list, set: addLine(&w.ReadOnly)},
		{name: "webdav-symlinks", help: "inside|deny|follow: links work where they lead to something in the share, nowhere, or wherever they lead", value: "inside", set: text(&w.Symlinks)},
		{name: "webdav-dotfiles", help: "hide|allow|deny: names that begin with a dot are left out of pages for people, are like any other, or are not there", value: "hide", set: text(&w.Dotfiles)},
		{name: "webdav-deny", help: "PATTERN: names that are not there and cannot be made, such as ._*", kind: list, set: addLine(&w.Deny)},
		{name: "webdav-sync", help: "data|full|none: before a change is answered it is on disk, with all its times, or maybe not", value: "data", set: text(&w.Sync)},
		{name: "webdav-props", help: "auto|xattr|sidecar|off: properties that clients set are attributes of the files, with files .cohort-dav/* where there is no room; attributes alone; such files alone; or refused", value: "auto", set: text(&w.Props)},
		{name: "webdav-infinity", help: "N: answer PROPFIND with Depth infinity, with so many entries at most", value: "refused", set: count(&w.Infinity, 1, mostTold)},
		{name: "webdav-quota", help: "[/PREFIX=]SIZE: the files in the share of this prefix, or in each, have so many bytes at most, in steps of 4K", kind: list, set: addQuota(&w.Quotas)},
		{name: "webdav-home-quota", help: "[USER=]SIZE: the same for what is below webdav-principal-base and the name of this user, or of each", kind: list, set: addQuota(&w.HomeQuotas)},
		{name: "webdav-lock-timeout", help: "TIME: most time that a lock lasts until it is refreshed, up to a week", value: "1h", set: positive(&w.LockTimeout)},
		{name: "webdav-lock-check", help: "leader|local: in a cluster, who writes asks the leader what is locked, or looks on this node alone, which is faster and may miss a lock of the last moment", value: "leader", set: text(&w.LockCheck)},
		{name: "webdav-css", help: "URL: a style sheet of the pages for people", kind: list, set: add(&w.CSS)},
		{name: "webdav-javascript", aliases: []string{"webdav-js"}, help: "URL: a script of the pages for people", kind: list, set: add(&w.Javascript)},
		{name: "webdav-div", help: "ID: of the div around the list in them", set: text(&w.Div)},
		{name: "webdav-class-directory", help: "CLASS: of directories in the list", value: "directory", set: text(&w.DirectoryClass)},
		{name: "webdav-principal-base", help: "/PATH/: before the name of a user: its current-user-principal, and the directory of its address books and calendars", set: text(&w.PrincipalBase)},
		{name: "webdav-homes", help: "private|shared: what is below webdav-principal-base and the name of a user is for this user alone, or for all", value: "private", set: text(&w.Homes)},
		{name: "webdav-add-option", help: "TOKEN: one more of the line DAV of OPTIONS", kind: list, set: add(&w.Options)},
		{name: "webdav-skip-prop", help: "[NAMESPACE|]NAME: a property set by clients that nobody is shown", kind: list, set: add(&w.SkipProps)},
		{name: "webdav-lock-cache", help: "NAME: accepted; uWSGI does not use it either", idle: true, set: ignore},
	}
	for _, of := range []struct {
		word, what string
		scope      webdav.Scope
	}{{"", "everything", webdav.All}, {"collection-", "directories", webdav.Collections}, {"object-", "files", webdav.Objects}} {
		name := "webdav-add-" + of.word + "prop"
		rows = append(rows,
			option{name: name, help: "NAMESPACE NAME [TEXT]: a property of " + of.what, kind: list, set: r.setConstant(of.scope, "text")},
			option{name: name + "-href", help: "NAMESPACE NAME URL: the same, with a DAV:href", kind: list, set: r.setConstant(of.scope, "href")},
			option{name: name + "-comp", help: "NAMESPACE NAME NAME,...: the same, with a list of comp", kind: list, set: r.setConstant(of.scope, "comp")},
			option{name: "webdav-add-rtype-" + of.word + "prop", help: "NAMESPACE NAME: one more element of the resourcetype of " + of.what, kind: list, set: r.setType(of.scope)})
	}
	for i := range rows {
		rows[i].group = groupWebDAV
	}
	return rows
}

func (r *webdavParser) setShare(e entry) error {
	prefix, dir, ok := strings.Cut(e.value, "=")
	if !ok {
		prefix, dir = "/", e.value
	}
	r.config.WebDAV.Mounts = append(r.config.WebDAV.Mounts, webdav.Mount{Prefix: prefix, Dir: dir, Where: e.place.String()})
	return nil
}

func addLine(p *[]webdav.Line) func(entry) error {
	return func(e entry) error {
		*p = append(*p, webdav.Line{Text: e.value, Where: e.place.String()})
		return nil
	}
}

// mostQuota is the largest quota: 8 EiB are more than a number has.
const mostQuota = 1 << 60

func addQuota(p *[]webdav.Quota) func(entry) error {
	return func(e entry) error {
		of, size := "", e.value
		if i := strings.LastIndexByte(size, '='); i >= 0 {
			of, size = size[:i], size[i+1:]
		}
		n, err := parseSize(size, mostQuota)
		*p = append(*p, webdav.Quota{Of: of, Bytes: int64(n), Where: e.place.String()})
		return err
	}
}

func (r *webdavParser) setConstant(scope webdav.Scope, kind string) func(entry) error {
	return func(e entry) error {
		words := strings.SplitN(e.value, " ", 3)
		if len(words) < 2 || kind != "text" && len(words) < 3 {
			return errors.New("it needs a namespace, a name and a value, with a space between")
		}
		words = append(words, "")
		c := webdav.Constant{Scope: scope, Space: words[0], Name: words[1], Kind: kind, Value: words[2]}
		r.config.WebDAV.Constants = append(r.config.WebDAV.Constants, c)
		return c.Check()
	}
}

func (r *webdavParser) setType(scope webdav.Scope) func(entry) error {
	return func(e entry) error {
		space, name, ok := strings.Cut(e.value, " ")
		if !ok {
			return errors.New("it needs a namespace and a name, with a space between")
		}
		t := webdav.Type{Scope: scope, Space: space, Name: name}
		r.config.WebDAV.Types = append(r.config.WebDAV.Types, t)
		return t.Check()
	}
}
