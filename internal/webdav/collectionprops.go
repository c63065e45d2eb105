package webdav

import (
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// collectionProperties returns the live properties of CardDAV and CalDAV. They are returned only when requested by
// name.
func (s *Server) collectionProperties() (all []*liveProperty) {
	add := func(space, local string, content func([]byte, *propResource) ([]byte, bool)) {
		all = append(all, &liveProperty{name: davxml.Name{Space: space, Local: local}, byNameOnly: true, add: content})
	}
	home := func(b []byte, resource *propResource) ([]byte, bool) {
		return appendHrefElement(b, resource.home()), true
	}
	for _, kind := range collectionTypes {
		space := kind.element.Space
		add(space, kind.element.Local+"-home-set", home)
		add(space, kind.data.Local, func(b []byte, resource *propResource) ([]byte, bool) { return appendObject(b, resource, kind) })
		add(space, "max-resource-size", fixedProperty(kind, strconv.Itoa(vobject.MaxBytes)))
		add(space, "supported-"+kind.data.Local, fixedProperty(kind, kind.supported))
		var collations []byte
		for _, c := range vobject.Collations {
			collations = davxml.AppendElement(collations, davxml.Name{Space: space, Local: "supported-collation"}, c)
		}
		add(space, "supported-collation-set", fixedProperty(kind, string(collations)))
	}

	add(nameComponents.Space, nameComponents.Local, componentSet)
	add(davxml.Namespace, "principal-URL", func(b []byte, resource *propResource) ([]byte, bool) {
		return appendHrefElement(b, resource.principal()), resource.isPrincipal(resource.name)
	})
	add(calendarSpace, "calendar-user-address-set", func(b []byte, resource *propResource) ([]byte, bool) { // iOS requires this property
		return appendHrefElement(b, resource.principal()), resource.isPrincipal(resource.name)
	})
	add(davxml.Namespace, "supported-report-set", supportedReports)
	add(davxml.Namespace, "current-user-privilege-set", privileges)
	add(davxml.Namespace, "sync-token", syncToken)
	add(serverSpace, "getctag", syncToken)
	return all
}

func appendHrefElement(b []byte, path string) []byte {
	return append(appendEscaped(append(b, "<D:href>"...), path), "</D:href>"...)
}

// collectionType returns the type of the resource if it is an address book or calendar, and nil otherwise.
func (r *propResource) collectionType() *collectionType {
	if !r.isCollection() {
		return nil
	}
	kind, err := r.collectionTypeAt(r.name)
	if err != nil {
		r.s.deps.Log.Debug("failed to read WebDAV properties", "name", r.name, "err", err)
	}
	return kind
}

// fixedProperty returns a property that has the same value on every collection of the given type.
func fixedProperty(kind *collectionType, content string) func([]byte, *propResource) ([]byte, bool) {
	return func(b []byte, resource *propResource) ([]byte, bool) {
		return append(b, content...), resource.collectionType() == kind
	}
}

func supportedReports(b []byte, resource *propResource) ([]byte, bool) {
	kind := resource.collectionType()
	if kind == nil {
		return b, resource.isCollection()
	}
	for _, r := range kind.reports() {
		if r.name.Local == "sync-collection" && resource.m.readOnly {
			continue
		}
		b = append(davxml.AppendOpen(append(b, "<D:supported-report><D:report>"...), r.name), "/></D:report></D:supported-report>"...)
	}
	return b, true
}

// privileges appends DAV:current-user-privilege-set (RFC 3744, section 5.4). Mobile clients use it to show which
// address books and calendars are read-only.
func privileges(b []byte, resource *propResource) ([]byte, bool) {
	for _, p := range strings.Fields("read write write-properties write-content bind unbind") {
		b = append(b, "<D:privilege><D:"+p+"/></D:privilege>"...)
		if resource.m.readOnly {
			break
		}
	}
	return b, true
}

// syncToken appends the current sync token of an address book or calendar and, unless the share is read-only, saves the
// matching sync state.
func syncToken(b []byte, resource *propResource) ([]byte, bool) {
	if resource.collectionType() == nil {
		return b, false
	}

	entries, err := resource.listStableObjects(resource.name)
	if err != nil {
		return b, false
	}

	_, token := packState(entries)
	if !resource.m.readOnly {
		if _, err := resource.saveState(resource.name, entries); err != nil {
			resource.log("failed to save collection sync state", 500, err)
			return b, false
		}
	}
	return davxml.AppendText(b, token), true
}
