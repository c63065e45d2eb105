package webdav

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

const addressbookBody = `<D:mkcol xmlns:D="DAV:"><D:set><D:prop><D:resourcetype><D:collection/><C:addressbook xmlns:C="urn:ietf:params:xml:ns:carddav"/></D:resourcetype>` +
	`<D:displayname>People</D:displayname></D:prop></D:set></D:mkcol>`

func vcard(uid string, lines ...string) string {
	return "BEGIN:VCARD\r\nVERSION:3.0\r\nUID:" + uid + "\r\nFN:" + uid + "\r\n" + strings.Join(append(lines, ""), "\r\n") + "END:VCARD\r\n"
}

// propfind returns a PROPFIND body for properties with the prefixes D (DAV:), C (CardDAV) and S (CalendarServer).
func propfind(names ...string) string {
	return `<D:propfind ` + xmlnsAttrs + `><D:prop><` + strings.Join(names, "/><") + `/></D:prop></D:propfind>`
}

const xmlnsAttrs = `xmlns:D="DAV:" xmlns:C="urn:ietf:params:xml:ns:carddav" xmlns:S="http://calendarserver.org/ns/"`

// sync sends a sync-collection report. changes lists the changed names; deleted ones have a "-" prefix.
func (s *testShare) sync(path, token string, nresults int) (changes []string, next string, more bool) {
	s.t.Helper()
	limit := ""
	if nresults > 0 {
		limit = fmt.Sprintf("<D:limit><D:nresults>%d</D:nresults></D:limit>", nresults)
	}

	body := s.want(207, "REPORT "+path+"\n\n<D:sync-collection "+xmlnsAttrs+"><D:sync-token>"+token+"</D:sync-token><D:sync-level>1</D:sync-level>"+
		limit+"<D:prop><D:getetag/></D:prop></D:sync-collection>").Body.String()
	for _, r := range responses(body) {
		name := r.href[strings.LastIndexByte(r.href, '/')+1:]
		switch {
		case name == "" && strings.Contains(r.rest, "507 Insufficient"):
			more = true
		case strings.Contains(r.rest, "404 Not Found"):
			changes = append(changes, "-"+name)
		default:
			changes = append(changes, name)
		}
	}

	_, next, _ = strings.Cut(body, "<D:sync-token>")
	next, _, _ = strings.Cut(next, "<")
	return changes, next, more
}

type response struct{ href, rest string }

func responses(body string) (all []response) {
	for _, m := range regexp.MustCompile(`(?s)<D:response><D:href>([^<]*)</D:href>(.*?)</D:response>`).FindAllStringSubmatch(body, -1) {
		all = append(all, response{m[1], m[2]})
	}
	return all
}

// hrefs sends a request and returns the last path segment of each href in the multistatus response.
func (s *testShare) hrefs(request string) (names []string) {
	s.t.Helper()
	for _, r := range responses(s.want(207, request).Body.String()) {
		names = append(names, r.href[strings.LastIndexByte(r.href, '/')+1:])
	}
	return names
}

// Each case starts with an address book b that contains a.vcf with UID a, and a plain directory d that contains a.vcf.
func TestAddressBookEnforcesPreconditions(t *testing.T) {
	tooLarge := vcard("new", "NOTE:"+strings.Repeat("x", 4<<20))
	for name, tt := range map[string]struct {
		want      int
		condition string // CardDAV precondition expected in the response
		request   string
	}{
		"PUT a card":                               {201, "", "PUT /dav/b/n.vcf\n\n" + vcard("n")},
		"PUT a card of version 4":                  {201, "", "PUT /dav/b/n.vcf\n\n" + strings.Replace(vcard("n"), "3.0", "4.0", 1)},
		"PUT over a card":                          {204, "", "PUT /dav/b/a.vcf\n\n" + vcard("a", "NOTE:x")},
		"PUT another UID over a card":              {409, "no-uid-conflict", "PUT /dav/b/a.vcf\n\n" + vcard("n")},
		"PUT a duplicate UID":                      {409, "no-uid-conflict", "PUT /dav/b/n.vcf\n\n" + vcard("a")},
		"PUT invalid data":                         {403, "valid-address-data", "PUT /dav/b/n.vcf\n\nnew"},
		"PUT invalid data in a plain directory":    {201, "", "PUT /dav/d/n.vcf\n\nnew"},
		"PUT a card without a UID":                 {403, "valid-address-data", "PUT /dav/b/n.vcf\n\nBEGIN:VCARD\nVERSION:3.0\nFN:n\nEND:VCARD\n"},
		"PUT two cards":                            {403, "valid-address-data", "PUT /dav/b/n.vcf\n\n" + vcard("n") + vcard("m")},
		"PUT a card of version 2.1":                {403, "supported-address-data", "PUT /dav/b/n.vcf\n\n" + strings.Replace(vcard("n"), "3.0", "2.1", 1)},
		"PUT an oversized card":                    {403, "max-resource-size", "PUT /dav/b/n.vcf\n\n" + tooLarge},
		"PUT If-None-Match over a card":            {412, "", "PUT /dav/b/a.vcf\nIf-None-Match: *\n\n" + vcard("a")},
		"PUT over another version":                 {412, "", "PUT /dav/b/a.vcf\nIf-Match: \"1\"\n\n" + vcard("a")},
		"MKCOL in an address book":                 {403, "addressbook-collection-location-ok", "MKCOL /dav/b/c"},
		"MKCOL an address book in an address book": {403, "addressbook-collection-location-ok", "MKCOL /dav/b/c\n\n" + addressbookBody},
		"MKCOL an address book in a directory":     {201, "", "MKCOL /dav/d/c\n\n" + addressbookBody},
		"MKCOL an address book over one":           {405, "", "MKCOL /dav/b\n\n" + addressbookBody},
		"MKCOL with the wrong root element":        {415, "", "MKCOL /dav/c\n\n<D:propfind xmlns:D='DAV:'/>"},
		"MKCOL of an unknown type":                 {403, "", "MKCOL /dav/c\n\n" + strings.Replace(addressbookBody, "C:addressbook", "C:other", 1)},
		"MKCOL with a protected property":          {403, "", "MKCOL /dav/c\n\n" + strings.ReplaceAll(addressbookBody, "displayname", "getetag")},
		"COPY a card within its address book":      {409, "no-uid-conflict", "COPY /dav/b/a.vcf\nDestination: /dav/b/c.vcf"},
		"MOVE a card within its address book":      {201, "", "MOVE /dav/b/a.vcf\nDestination: /dav/b/c.vcf"},
		"MOVE a card out":                          {201, "", "MOVE /dav/b/a.vcf\nDestination: /dav/c.vcf"},
		"MOVE a file in":                           {403, "valid-address-data", "MOVE /dav/d/a.vcf\nDestination: /dav/b/c.vcf"},
		"COPY a directory in":                      {403, "addressbook-collection-location-ok", "COPY /dav/d\nDestination: /dav/b/d"},
		"COPY an address book":                     {201, "", "COPY /dav/b\nDestination: /dav/d/c"},
		"LOCK an unmapped URL":                     {403, "valid-address-data", "LOCK /dav/b/c.vcf\n\n" + lockBody("exclusive")},
		"DELETE a card":                            {204, "", "DELETE /dav/b/a.vcf"},
		"DELETE an address book":                   {204, "", "DELETE /dav/b/"},
		"PROPPATCH the type":                       {207, "", "PROPPATCH /dav/d\n\n<propertyupdate xmlns='DAV:'><set><prop><resourcetype/></prop></set></propertyupdate>"},
		"REPORT on a plain directory":              {403, "", "REPORT /dav/d\n\n<C:addressbook-query " + xmlnsAttrs + "/>"},
		"REPORT without a body":                    {400, "", "REPORT /dav/b"},
		"REPORT of an unknown kind":                {403, "", "REPORT /dav/b\n\n<D:expand-property " + xmlnsAttrs + "/>"},
		"REPORT with an unknown sync token":        {403, "", "REPORT /dav/b\n\n<D:sync-collection " + xmlnsAttrs + "><D:sync-token>urn:x-cohort:sync:00000000000000000000000000000000</D:sync-token></D:sync-collection>"},
		"REPORT with a malformed sync token":       {403, "", "REPORT /dav/b\n\n<D:sync-collection " + xmlnsAttrs + "><D:sync-token>../../a</D:sync-token></D:sync-collection>"},
		"REPORT with an unknown collation":         {403, "supported-collation", "REPORT /dav/b\n\n" + query(`<C:prop-filter name="FN"><C:text-match collation="x">a</C:text-match></C:prop-filter>`)},
		"REPORT with an unknown filter":            {403, "supported-filter", "REPORT /dav/b\n\n" + query(`<C:else/>`)},
	} {
		for _, props := range []string{propsAuto, propsSidecar} {
			t.Run(name+"/"+props, func(t *testing.T) {
				s := newShare(t, Config{Props: props})
				s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
				s.want(201, "PUT /dav/b/a.vcf\n\n"+vcard("a"))
				s.writeFile("d/a.vcf", "no card")
				out := s.want(tt.want, tt.request).Body.String()
				if !strings.Contains(out, tt.condition) {
					t.Errorf("response lacks %s: %s", tt.condition, out)
				}
			})
		}
	}
}

func query(filter string) string {
	return `<C:addressbook-query ` + xmlnsAttrs + `><D:prop><D:getetag/></D:prop><C:filter>` + filter + `</C:filter></C:addressbook-query>`
}

// A client that knows only the server's address can discover the user's address books and create one.
func TestClientDiscoversAddressBooks(t *testing.T) {
	for name, tt := range map[string]struct {
		cfg             Config
		user, top, home string
	}{
		"without a login":      {Config{}, "", "/dav/", "/dav/"},
		"with a login":         {Config{PrincipalBase: "/dav/people/"}, "ann", "/dav/", "/dav/people/ann/"},
		"with uWSGI's example": {Config{PrincipalBase: "/dav/p/", Types: []ResourceType{{Collections, cardSpace, "addressbook"}}, Constants: []ConstantProp{{All, cardSpace, "addressbook-home-set", constantHref, "/dav/p/ann"}}}, "ann", "/dav/", "/dav/p/ann"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShare(t, tt.cfg)
			w := s.doAs(tt.user, "PROPFIND /.well-known/carddav\nDepth: 0")
			if at := w.Header().Get("Location"); w.Code != http.StatusMovedPermanently || at != tt.top {
				t.Fatalf("/.well-known/carddav: %d to %q, want %q", w.Code, at, tt.top)
			}

			href := func(path, property string) string {
				body := s.doAs(tt.user, "PROPFIND "+path+"\nDepth: 0\n\n"+propfind(property)).Body.String()
				m := regexp.MustCompile(`<D:prop><[^>]*><D:href>([^<]*)<`).FindStringSubmatch(body)
				if m == nil {
					t.Fatalf("%s of %s: %s", property, path, body)
				}
				return m[1]
			}

			home := href(href(tt.top, "D:current-user-principal"), "C:addressbook-home-set")
			if home != tt.home {
				t.Errorf("home %s, want %s", home, tt.home)
			}

			home = strings.TrimRight(home, "/") + "/"
			if w := s.doAs(tt.user, "MKCOL "+home+"b%20b\n\n"+addressbookBody); w.Code != 201 {
				t.Fatalf("MKCOL: %d %s", w.Code, w.Body)
			}
			if err := os.Mkdir(filepath.Join(s.dir, strings.TrimPrefix(home, "/dav/"), "plain"), 0o777); err != nil {
				t.Fatal(err)
			}

			var books []string
			for _, r := range responses(s.doAs(tt.user, "PROPFIND "+home+"\nDepth: 1\n\n"+propfind("D:resourcetype", "D:displayname")).Body.String()) {
				if strings.Contains(r.rest, "<x:addressbook ") {
					books = append(books, r.href)
				}
				if r.href == home+"b%20b/" && !strings.Contains(r.rest, "<D:displayname>People<") {
					t.Errorf("displayname of the address book is missing: %s", r.rest)
				}
			}

			want := []string{home + "b%20b/"}
			if len(tt.cfg.Types) > 0 {
				want = append(want, home+"plain/") // uWSGI's example declares every directory an address book
			}
			if !sameSet(books, want) {
				t.Errorf("books %q, want %q", books, want)
			}
		})
	}
}

func sameSet(a, b []string) bool {
	count := map[string]int{}
	for _, one := range a {
		count[one]++
	}
	for _, one := range b {
		count[one]--
	}

	for _, n := range count {
		if n != 0 {
			return false
		}
	}
	return true
}

// GET and REPORT return a stored object byte for byte, with the same ETag.
func TestStoredObjectIsReturnedVerbatim(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
	card := vcard("ä", "NOTE:a\r\n  folded & <text>", "item1.TEL;TYPE=home,voice:+1")
	tag := s.want(201, "PUT /dav/b/n\n\n"+card).Header().Get("ETag")
	got := s.want(200, "GET /dav/b/n")
	if got.Body.String() != card || got.Header().Get("ETag") != tag || got.Header().Get("Content-Type") != "text/vcard; charset=utf-8" {
		t.Errorf("GET: %v %q", got.Header(), got.Body)
	}

	for _, report := range []string{
		`<C:addressbook-multiget ` + xmlnsAttrs + `><D:prop><D:getetag/><C:address-data/></D:prop><D:href>/dav/b/n</D:href><D:href>/dav/b/x</D:href><D:href>/dav/n</D:href></C:addressbook-multiget>`,
		strings.Replace(query(""), "<D:getetag/>", "<D:getetag/><C:address-data/>", 1),
	} {
		body := s.want(207, "REPORT /dav/b/\nDepth: 1\n\n"+report).Body.String()
		root, err := davxml.Parse(strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}

		prop := root.Child("response").Child("propstat").Child("prop")
		if prop.Child("getetag").Text() != tag || prop.Children()[1].Text() != card {
			t.Errorf("REPORT: %s", body)
		}
		if strings.Contains(report, "multiget") && strings.Count(body, "404 Not Found") != 2 {
			t.Errorf("want a 404 for each missing href: %s", body)
		}
	}

	part := strings.Replace(query(""), "<D:getetag/>", `<C:address-data><C:prop name="TEL"/><C:prop name="UID" novalue="yes"/></C:address-data>`, 1)
	if body := s.want(207, "REPORT /dav/b/\n\n"+part).Body.String(); !strings.Contains(body, "+1") || strings.Contains(body, "folded") || strings.Contains(body, "ä") {
		t.Errorf("partial vCard: %s", body)
	}
}

func TestAddressBookQueryAppliesFilter(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
	s.want(201, "PUT /dav/b/ann\n\n"+vcard("ann", "EMAIL;TYPE=work:ann@example.com", "NICKNAME:Änne"))
	s.want(201, "PUT /dav/b/bob\n\n"+vcard("bob", "g.EMAIL;TYPE=home:bob@example.org"))
	s.want(201, "PUT /dav/b/eve\n\n"+vcard("eve"))

	s.writeFile("b/broken", "no card")
	for name, tt := range map[string]struct{ filter, want string }{
		"no filter":            {"", "ann bob eve"},
		"there":                {`<C:prop-filter name="email"/>`, "ann bob"},
		"not defined":          {`<C:prop-filter name="EMAIL"><C:is-not-defined/></C:prop-filter>`, "eve"},
		"contains":             {`<C:prop-filter name="EMAIL"><C:text-match>EXAMPLE.o</C:text-match></C:prop-filter>`, "bob"},
		"Unicode case folding": {`<C:prop-filter name="NICKNAME"><C:text-match match-type="equals">äNNE</C:text-match></C:prop-filter>`, "ann"},
		"bytes":                {`<C:prop-filter name="FN"><C:text-match collation="i;octet">ANN</C:text-match></C:prop-filter>`, ""},
		"begins":               {`<C:prop-filter name="FN"><C:text-match match-type="starts-with">a</C:text-match></C:prop-filter>`, "ann"},
		"negated ends-with":    {`<C:prop-filter name="FN"><C:text-match match-type="ends-with" negate-condition="yes">e</C:text-match></C:prop-filter>`, "ann bob"},
		"a parameter":          {`<C:prop-filter name="EMAIL"><C:param-filter name="type"><C:text-match>work</C:text-match></C:param-filter></C:prop-filter>`, "ann"},
		"a group":              {`<C:prop-filter name="G.EMAIL"/>`, "bob"},
		"anyof":                {`<C:prop-filter name="FN"><C:text-match>ann</C:text-match></C:prop-filter><C:prop-filter name="FN"><C:text-match>eve</C:text-match></C:prop-filter>`, "ann eve"},
		"allof":                {`<C:prop-filter name="FN" test="allof"><C:text-match>b</C:text-match><C:text-match>o</C:text-match></C:prop-filter>`, "bob"},
	} {
		t.Run(name, func(t *testing.T) {
			if got := s.hrefs("REPORT /dav/b\nDepth: 1\n\n" + query(tt.filter)); strings.Join(got, " ") != tt.want {
				t.Errorf("%s: %q, want %q", tt.filter, got, tt.want)
			}
		})
	}

	few := strings.Replace(query(""), "</C:addressbook-query>", "<C:limit><C:nresults>2</C:nresults></C:limit></C:addressbook-query>", 1)
	if got := s.hrefs("REPORT /dav/b\n\n" + few); len(got) != 3 || got[2] != "" {
		t.Errorf("limited query = %q, want two results and a truncation marker", got)
	}
}

func TestSyncCollectionReportsChanges(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
	step := func(token string, limit int, want string, wantMore bool) string {
		t.Helper()
		got, next, more := s.sync("/dav/b", token, limit)
		if strings.Join(got, " ") != want || more != wantMore {
			t.Errorf("sync: %q, more %v, want %q, %v", got, more, want, wantMore)
		}
		return next
	}

	empty := step("", 0, "", false)
	for _, name := range []string{"a", "b", "c"} {
		s.want(201, "PUT /dav/b/"+name+"\n\n"+vcard(name))
	}
	all := step(empty, 0, "a b c", false)
	if again := step(all, 0, "", false); again != all {
		t.Errorf("sync token changed from %s to %s without a change", all, again)
	}

	for _, property := range []string{"D:sync-token", "S:getctag"} {
		if body := s.want(207, "PROPFIND /dav/b\nDepth: 0\n\n"+propfind(property)).Body.String(); !strings.Contains(body, ">"+all+"<") {
			t.Errorf("%s is not %s: %s", property, all, body)
		}
	}

	s.want(204, "DELETE /dav/b/a")
	s.want(204, "PUT /dav/b/b\n\n"+vcard("b", "NOTE:new"))
	s.writeFile("b/d", "written directly")
	step(all, 0, "-a b d", false)
	step(empty, 0, "b c d", false)
	part := step("", 2, "b c", true)
	step(part, 2, "d", false)

	if part = step(all, 1, "-a", true); part == all {
		t.Error("a truncated sync did not advance the token")
	}
	step(part, 0, "b d", false)
	s.want(201, "MKCOL /dav/other\n\n"+addressbookBody)
	s.want(403, "REPORT /dav/other\n\n<D:sync-collection "+xmlnsAttrs+"><D:sync-token>"+all+"</D:sync-token><D:prop/></D:sync-collection>")
}

// No method or path gives a user access to another user's home.
func TestHomesArePrivate(t *testing.T) {
	for _, written := range []string{"/dav/u/", "/dav/u", "/dav/u/home-"} {
		s := newShare(t, Config{PrincipalBase: written, Infinity: 100})
		base := s.cfg.PrincipalBase
		ann, bob := base+"ann", base+"bob"
		for _, user := range []string{"ann", "bob"} {
			if w := s.doAs(user, "PROPFIND "+base+user+"\nDepth: 0"); w.Code != 207 {
				t.Fatalf("%s has no home: %d %s", user, w.Code, w.Body)
			}
			if w := s.doAs(user, "PUT "+base+user+"/secret\n\nof "+user); w.Code != 201 {
				t.Fatalf("%s cannot write: %d %s", user, w.Code, w.Body)
			}
		}

		tag := s.doAs("ann", "GET "+ann+"/secret").Header().Get("ETag")
		for request, want := range map[string]int{
			"GET " + ann + "/secret": 404, "GET " + ann: 404, "PROPFIND " + ann + "\nDepth: 1": 404, "PUT " + ann + "/new\n\nx": 403, "DELETE " + ann: 403,
			"COPY " + ann + "/secret\nDestination: " + bob + "/x": 403, "COPY " + bob + "/secret\nDestination: " + ann + "/x": 403, "MOVE " + bob + "/secret\nDestination: " + ann + "/secret": 403,
			"DELETE /dav/u": 403, "MOVE /dav/u\nDestination: /dav/v": 403, "COPY /dav/u\nDestination: " + bob + "/all": 403, "MOVE " + bob + "/secret\nDestination: /dav/u": 403,
			"LOCK /dav/u\n\n" + lockBody("exclusive"): 403, "MKCOL " + base + "eve": 403, "GET " + bob + "/secret\nIf: <" + ann + "/secret> ([" + tag + "])": 412,
		} {
			if w := s.doAs("bob", request); w.Code != want {
				t.Errorf("bob: %s: %d %s, want %d", request, w.Code, w.Body, want)
			}
		}

		for _, user := range []string{"bob", "", "an", "ann/secret"} {
			for _, request := range []string{"PROPFIND /dav/\nDepth: infinity", "GET /dav/u", "GET " + ann + "/secret", "GET /dav/u/../" + ann[len("/dav/u/"):] + "/secret"} {
				if out := s.doAs(user, request).Body.String(); strings.Contains(out, "ann") {
					t.Errorf("user %q sees ann's home through %s: %s", user, request, out)
				}
			}
		}

		if s.doAs("ann", "GET "+ann+"/secret").Body.String() != "of ann" {
			t.Error("ann cannot read her own file")
		}
	}

	s := newShare(t, Config{PrincipalBase: "/dav/"})
	for request, want := range map[string]int{"PROPFIND /dav/\nDepth: 1": 207, "PROPFIND /dav/ann\nDepth: 1": 207, "PROPFIND /dav/bob\nDepth: 1": 404} {
		if w := s.doAs("ann", request); w.Code != want {
			t.Errorf("homes at the top: %s: %d, want %d", request, w.Code, want)
		}
	}

	s = newShare(t, Config{PrincipalBase: "/dav/u/", Homes: homesShared})
	s.writeFile("u/ann/secret", "of ann")
	if w := s.doAs("bob", "GET /dav/u/ann/secret"); w.Code != 200 {
		t.Errorf("shared homes: %d", w.Code)
	}
}

// When several clients concurrently store the same UID under different names, exactly one succeeds.
func TestConcurrentPutsOfOneUIDHaveOneWinner(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "MKCOL /dav/b\n\n"+addressbookBody)
	for round := range 100 {
		stored := countConcurrent(8, func(i int) bool {
			return s.do(fmt.Sprintf("PUT /dav/b/%d.%d\n\n%s", round, i, vcard(fmt.Sprint(round)))).Code == 201
		})
		if stored != 1 {
			t.Fatalf("round %d: %d stored the same UID", round, stored)
		}
	}
}

// On a case-insensitive or not yet probed file system, a different spelling must not give access to another user's
// home.
func TestHomesArePrivateInAnySpelling(t *testing.T) {
	s := newShare(t, Config{PrincipalBase: "/dav/access/"})
	for _, tree := range []*shareFS{{caseInsensitive: true, probed: true}, {}} {
		c := &davRequest{s: s.Server, m: s.mounts[0], t: tree, user: "bob"}
		for name, want := range map[string]bool{
			"access/ann": true, "ACCESS/ann": true, "acce\u00df/ann": true, "acce\u017f\u017f/ann": true, "access/bob": false, "access": false, "other/ann": false, "access/BOB": true, "acce\u00adss/ann": true, "a\ufe0fccess\u200b/ann": true,
		} {
			if got := c.inOtherHome(name); got != want {
				t.Errorf("inOtherHome(%q) = %v, want %v", name, got, want)
			}
		}

		if !c.containsHomes("ACCE\u1e9e") || !c.containsHomes("acce\u00adss") || c.containsHomes("other") {
			t.Error("containsHomes gives a wrong result for the parent of the homes")
		}
	}
}

// A directory with a stored type that the server does not know is a plain collection, even where address books are implied.
func TestUnknownCollectionTypeIsPlainDirectory(t *testing.T) {
	s := newShare(t, Config{Types: []ResourceType{{Collections, cardSpace, "addressbook"}}})
	s.want(201, "MKCOL /dav/c")

	request := &davRequest{s: s.Server, r: &http.Request{}}
	if err := request.resolve("/dav/c"); err != nil {
		t.Fatal(err)
	}
	if err := request.props.update("c", request.resource(), properties{{name: nameType, value: "calendar"}}); err != nil {
		t.Fatal(err)
	}

	s.want(201, "PUT /dav/c/a.txt\n\nnot a vCard")
	body := s.want(207, "PROPFIND /dav/c\nDepth: 0").Body.String()
	if !strings.Contains(body, "<D:resourcetype><D:collection/></D:resourcetype>") || strings.Contains(body, "calendar") {
		t.Errorf("want a plain collection: %s", body)
	}
}

// Calendar clients get the responses with which a server declines CalDAV.
func TestCalendarCannotBeCreated(t *testing.T) {
	s := newShare(t, Config{})
	s.want(405, "MKCALENDAR /dav/c")
	s.want(404, "PROPFIND /.well-known/caldav\nDepth: 0")

	calendarBody := strings.NewReplacer("addressbook", "calendar", "carddav", "caldav").Replace(addressbookBody)
	if body := s.want(403, "MKCOL /dav/c\n\n"+calendarBody).Body.String(); !strings.Contains(body, "valid-resourcetype") {
		t.Errorf("MKCOL of a calendar: %s", body)
	}
}
