package webdav

import (
	"net/http"
	"slices"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// newCollection reads what the body of a MKCOL wants the collection to be like (RFC 5689): the properties of its
// record. Without a body there are none.
func (c *call) newCollection() (p properties, err error) {
	body, err := davxml.Parse(c.r.Body)
	switch {
	case err != nil:
		return nil, &failure{status: http.StatusUnsupportedMediaType, text: "a collection is made without a body, or with a mkcol", err: err}
	case body == nil:
		return nil, nil
	case !body.Is("mkcol"):
		return nil, failText(http.StatusUnsupportedMediaType, "the body of MKCOL is a mkcol")
	}
	return c.initial(body, nil)
}

// initial reads the properties that a new collection is to have.
func (c *call) initial(body *davxml.Element, kind *bookKind) (p properties, err error) {
	for _, set := range body.Children() {
		if !set.Is("set") {
			continue
		}
		for _, prop := range set.Children() {
			if !prop.Is("prop") {
				continue
			}
			for _, e := range prop.Children() {
				switch {
				case e.Name == nameType:
					if kind, err = kindOf(e); err != nil {
						return nil, err
					}
				case c.s.live[e.Name] != nil && e.Name != nameDisplay && !slices.Contains(setOnce, e.Name):
					return nil, failCondition(http.StatusForbidden, "cannot-modify-protected-property")
				default:
					p = p.set(property{name: e.Name, lang: e.Lang, value: e.InnerXML()})
				}
			}
		}
	}
	if kind != nil {
		p = p.set(property{name: nameType, value: kind.element.Local})
	}
	if len(p) > mostNames {
		return nil, failText(http.StatusBadRequest, "a collection has a thousand properties at most")
	}
	if len(p) > 0 && c.dead.how == propsOff {
		return nil, failText(http.StatusForbidden, "this share keeps no properties")
	}
	return p, nil
}

// setOnce are properties that a client can say when it makes a book, and not change later.
var setOnce = []davxml.Name{nameComponents}

// kindOf reads a resourcetype: a collection, or one that is a book.
func kindOf(e *davxml.Element) (kind *bookKind, err error) {
	refused := failCondition(http.StatusForbidden, "valid-resourcetype")
	collection := false
	for _, t := range e.Children() {
		i := slices.IndexFunc(bookKinds, func(k *bookKind) bool { return k.element == t.Name })
		switch {
		case t.Is("collection"):
			collection = true
		case i < 0 || kind != nil:
			return nil, refused
		default:
			kind = bookKinds[i]
		}
	}
	if !collection {
		return nil, refused
	}
	return kind, nil
}

// mayHold refuses a collection in a book.
func (c *call) mayHold(name string) error {
	around, err := c.bookAround(name)
	if err == nil && around != nil {
		return failEntry(http.StatusForbidden, around, around.inside, nil)
	}
	return err
}

// makeWith makes a collection that has its properties from the start on.
func (c *call) makeWith(p properties) error {
	if len(p) == 0 {
		return c.t.mkdir(c.name, 0o777)
	}
	temp := join(dirOf(c.name), tempName(tempPrefix))
	if err := c.t.mkdir(temp, 0o777); err != nil {
		return err
	}
	info, err := c.t.stat(temp)
	if err == nil {
		err = c.dead.update(temp, info, p)
	}
	if err == nil {
		err = c.t.rename(temp, c.name)
	}
	if err != nil {
		c.empty(temp)
	}
	return err
}
