package webdav

import (
	"net/http"
	"time"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// propPatch is one set or remove instruction of a PROPPATCH request.
type propPatch struct {
	remove bool
	property
}

// serveProppatch handles PROPPATCH, which changes dead properties atomically (RFC 4918, section 9.2).
func (d *davRequest) serveProppatch() error {
	patches, err := d.parseProppatch()
	if err != nil {
		return err
	}

	release, info, err := d.acquireAndCheck(d.selfTarget(false))
	if err != nil {
		return err
	}
	defer release()

	if info == nil {
		return errStatus(http.StatusNotFound)
	}
	if refused := d.protectedProps(patches); len(refused) > 0 {
		d.writePatchResponse(info.IsDir(), patches, refused)
		return nil
	}

	p, err := d.props.load(d.name, info)
	if err != nil {
		return err
	}

	modified := time.Time{}
	timed := false
	for _, one := range patches {
		if one.remove {
			p = p.without(one.name)
			continue
		}
		p = p.set(one.property)
		if one.name == (davxml.Name{Space: microsoftSpace, Local: "Win32LastModifiedTime"}) {
			if at, err := http.ParseTime(one.value); err == nil {
				modified = at
				timed = true
			}
		}
	}

	if err := d.props.update(d.name, info, p); err != nil {
		return err
	}

	if timed {
		// Add the current nanoseconds, so that different contents with the same time get different ETags.
		if err := d.t.setTime(d.name, modified.Add(time.Duration(time.Now().Nanosecond()))); err != nil {
			return err
		}
	}
	d.writePatchResponse(info.IsDir(), patches, nil)
	return nil
}

// microsoftSpace is the namespace of the properties in which Windows stores file times and attributes.
const microsoftSpace = "urn:schemas-microsoft-com:"

func (d *davRequest) parseProppatch() (patches []propPatch, err error) {
	root, err := davxml.Parse(d.r.Body)
	switch {
	case err != nil:
		return nil, badXML(err)
	case root == nil || !root.Is("propertyupdate"):
		return nil, errStatusText(http.StatusBadRequest, "PROPPATCH body must be a propertyupdate element")
	}

	for _, step := range root.Children() {
		if !step.Is("set") && !step.Is("remove") {
			continue
		}

		for _, prop := range step.Children() {
			if !prop.Is("prop") {
				continue
			}
			for _, e := range prop.Children() {
				p := propPatch{remove: step.Is("remove"), property: property{name: e.Name}}
				if !p.remove {
					p.lang = e.Lang
					p.value = e.InnerXML()
				}
				patches = append(patches, p)
			}
		}
	}

	if len(patches) == 0 || len(patches) > maxPropNames {
		return nil, errStatusText(http.StatusBadRequest, "propertyupdate must contain between 1 and 1000 properties")
	}
	return patches, nil
}

// protectedProps returns the patched properties that cannot be changed: live properties, or all of them if dead
// properties are disabled.
func (d *davRequest) protectedProps(patches []propPatch) map[davxml.Name]bool {
	refused := map[davxml.Name]bool{}
	for _, p := range patches {
		if (d.s.live[p.name] != nil && p.name != nameDisplay) || d.props.mode == propsOff {
			refused[p.name] = true
		}
	}
	return refused
}

// writePatchResponse writes the multistatus response with the result for each property.
func (d *davRequest) writePatchResponse(collection bool, patches []propPatch, refused map[davxml.Name]bool) {
	done := http.StatusOK
	if len(refused) > 0 {
		done = http.StatusFailedDependency
	}

	b := append([]byte(davxml.Header), `<D:multistatus xmlns:D="DAV:"><D:response><D:href>`...)
	b = d.m.appendHref(b, d.name, collection)
	b = append(b, "</D:href>"...)
	seen := map[davxml.Name]bool{}
	for _, refusal := range []bool{true, false} {
		status := done
		errorXML := ""
		if refusal {
			status = http.StatusForbidden
			errorXML = "<D:error><D:cannot-modify-protected-property/></D:error>"
		}

		var names []byte
		for _, p := range patches {
			if refused[p.name] == refusal && !seen[p.name] {
				seen[p.name] = true
				names = append(davxml.AppendOpen(names, p.name), "/>"...)
			}
		}

		if names == nil {
			continue
		}
		b = append(append(append(b, "<D:propstat><D:prop>"...), names...), "</D:prop><D:status>"...)
		b = append(b, statusLine(status)+"</D:status>"+errorXML+"</D:propstat>"...)
	}

	b = append(b, "</D:response></D:multistatus>"...)
	d.send(http.StatusMultiStatus, contentTypeXML, b)
}
