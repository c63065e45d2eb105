package webdav

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

var calendar = &collectionType{
	element:           davxml.Name{Space: calendarSpace, Local: "calendar"},
	mediaType:         "text/calendar",
	data:              davxml.Name{Space: calendarSpace, Local: "calendar-data"},
	locationCondition: "calendar-collection-location-ok",
	collation:         "i;ascii-casemap",
	parse:             vobject.ParseCalendar,
	filter:            calendarFilter,
	supported:         `<C:calendar-data xmlns:C="` + calendarSpace + `" content-type="text/calendar" version="2.0"/>`,
}

// CalDAV collection properties. nameComponents restricts a calendar to certain component types, such as VTODO, and can
// be set only when the calendar is created.
var (
	nameComponents = davxml.Name{Space: calendarSpace, Local: "supported-calendar-component-set"}
	nameTimezone   = davxml.Name{Space: calendarSpace, Local: "calendar-timezone"}
)

// serveMkcalendar handles MKCALENDAR (RFC 4791, section 5.3.1).
func (d *davRequest) serveMkcalendar() error {
	body, err := davxml.Parse(d.r.Body)
	if err != nil {
		return badXML(err)
	}

	if body == nil {
		body = &davxml.Element{}
	} else if body.Name != (davxml.Name{Space: calendarSpace, Local: "mkcalendar"}) {
		return errStatusText(http.StatusBadRequest, "MKCALENDAR body must be a mkcalendar element")
	}

	p, err := d.initialProperties(body, calendar)
	if err != nil {
		return err
	}
	return d.makeCollection(p)
}

// deadPropXML returns the parsed value of a dead property of a collection, or nil if it is not set.
func (d *davRequest) deadPropXML(dir string, name davxml.Name) (*davxml.Element, error) {
	info, err := d.t.stat(dir)
	if err != nil {
		return nil, err
	}

	p, err := d.props.load(dir, info)
	if err != nil {
		return nil, err
	}

	own := p.find(name)
	if own == nil {
		return nil, nil
	}
	return davxml.Parse(strings.NewReader("<value>" + own.value + "</value>"))
}

// checkComponentType returns an error unless the calendar accepts the object's component type.
func (d *davRequest) checkComponentType(dir string, entry *vobject.Component) error {
	set, err := d.deadPropXML(dir, nameComponents)
	if err != nil || set == nil {
		return err
	}
	for _, comp := range set.Children() {
		if upper(comp.Attr("name")) == entry.Kind() {
			return nil
		}
	}
	return entryError(http.StatusForbidden, calendar, "supported-calendar-component",
		"this calendar does not accept "+entry.Kind()+" components")
}

func componentSet(b []byte, resource *propResource) ([]byte, bool) {
	for _, name := range vobject.Components {
		b = append(davxml.AppendAttr(davxml.AppendOpen(b, davxml.Name{Space: calendarSpace, Local: "comp"}), "name", name), "/>"...)
	}
	return b, resource.collectionType() == calendar
}

// calendarFilter parses the filter of a calendar-query report.
func calendarFilter(t *collectionType, request *davRequest, body *davxml.Element) (func(*vobject.Component) bool, error) {
	parser := &filterParser{kind: t}
	filter := vobject.Filter{Name: "VCALENDAR"}
	if e := t.filterOf(body); e != nil {
		parts, err := parser.children(e)
		if err != nil {
			return nil, err
		}
		if len(parts) != 1 {
			return nil, parser.unsupported()
		}
		if filter, err = parser.component(parts[0]); err != nil {
			return nil, err
		}
	}

	floating, err := request.floatingZone(body)
	if err != nil {
		return nil, err
	}
	return vobject.NewQuery(filter, floating).Matches, nil
}

// floatingZone returns the time zone for floating times: the one in the query, else the calendar's, else UTC.
func (d *davRequest) floatingZone(body *davxml.Element) (*vobject.Zone, error) {
	for _, e := range body.Children() {
		if e.Name == (davxml.Name{Space: calendarSpace, Local: "timezone"}) {
			return vobject.ParseZone([]byte(e.Text())), nil
		}
	}
	own, err := d.deadPropXML(d.name, nameTimezone)
	if err != nil || own == nil {
		return &vobject.Zone{}, err
	}
	return vobject.ParseZone([]byte(own.Text())), nil
}

func (fp *filterParser) component(e *davxml.Element) (f vobject.Filter, err error) {
	f.Name = upper(e.Attr("name"))
	if e.Name.Local != "comp-filter" || f.Name == "" {
		return f, fp.unsupported()
	}

	parts, err := fp.children(e)
	if err != nil {
		return f, err
	}

	for _, part := range parts {
		switch part.Name.Local {
		case "is-not-defined":
			f.Absent = true
		case "time-range":
			if !slices.Contains(vobject.Components, f.Name) {
				return f, fp.unsupported()
			}
			f.Range, err = fp.timeRange(part)
		case "prop-filter":
			var p vobject.PropFilter
			p, err = fp.prop(part)
			f.Props = append(f.Props, p)
		default:
			var inner vobject.Filter
			inner, err = fp.component(part)
			f.Children = append(f.Children, inner)
		}
		if err != nil {
			return f, err
		}
	}
	return f, nil
}

// timeRange parses a time-range element, whose start and end are in UTC.
func (fp *filterParser) timeRange(e *davxml.Element) (*vobject.Range, error) {
	var t vobject.Range
	for _, end := range []struct {
		name string
		at   *time.Time
	}{{"start", &t.Start}, {"end", &t.End}} {
		text := e.Attr(end.name)
		if text == "" {
			continue
		}
		at, err := time.Parse("20060102T150405Z", text)
		if err != nil {
			return nil, objectError(http.StatusForbidden, fp.kind, "valid-filter", err)
		}
		*end.at = at
	}

	if t == (vobject.Range{}) || (!t.End.IsZero() && !t.End.After(t.Start)) {
		return nil, objectError(http.StatusForbidden, fp.kind, "valid-filter", nil)
	}
	return &t, nil
}

// parseExpand configures o to expand recurring events if the calendar-data element requests it.
func (d *davRequest) parseExpand(o *objectData, body, data *davxml.Element) error {
	all := data.Children()
	i := slices.IndexFunc(all, func(e *davxml.Element) bool { return e.Name == davxml.Name{Space: calendarSpace, Local: "expand"} })
	if i < 0 {
		return nil
	}
	times, floating, err := d.boundedRange(calendar, body, all[i])
	if err == nil {
		o.expander = vobject.NewExpander(*times, floating)
	}
	return err
}

// boundedRange parses a time range that must have both a start and an end. It also returns the zone for floating times.
func (d *davRequest) boundedRange(kind *collectionType, body, e *davxml.Element) (*vobject.Range, *vobject.Zone, error) {
	times, err := (&filterParser{kind: kind}).timeRange(e)
	if err != nil {
		return nil, nil, err
	}
	if times.Start.IsZero() || times.End.IsZero() {
		return nil, nil, objectError(http.StatusForbidden, kind, "valid-filter", nil)
	}
	floating, err := d.floatingZone(body)
	return times, floating, err
}
