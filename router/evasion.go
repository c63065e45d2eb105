package router

import (
	"regexp"
	"slices"
	"strings"
)

// This file finds pairs of requests that an application takes for the same, but a rule does not.

// A probe is a request, as far as the checks know it.
type probe struct {
	host      string // empty if it is unknown
	path, uri string

	applies bool   // the action of the rule under examination runs
	value   string // what that action assigns, if it is addvar:
}

// lookup returns the value of a request variable, which starts with unknownText unless the probe has it.
func (p *probe) lookup(variable string) string {
	switch {
	case variable == "PATH_INFO":
		return p.path
	case variable == "REQUEST_URI":
		return p.uri
	case isHostVar(variable) && p.host != "":
		return p.host
	}
	return unknownText + variable
}

// A variation is a way to change a request without changing what it selects.
type variation uint8

const (
	variesPath     variation = iota // case, a final slash, or an encoded slash
	variesEncoding                  // a percent-encoded letter
	variesScript                    // text after the name of a script that the rule names
	variesSuffix                    // a suffix that the rule names, after any script
	variesIndex                     // the directory in place of its index script
	variesHost
	variesQuery
	variesUnknown // the test reads the path or the Host in a way that the check cannot evaluate
)

// An evasion is a plain request and another spelling of it, which a rule treats differently.
type evasion struct {
	plain, spelled probe
	variation      variation
}

// A branch is a rule whose effect on later rules depends on the path, the Host or the query: a jump, a rule that serves the
// request, a rule that sets a variable, or a login that satisfies later ones.
type branch struct {
	*ruleModel
	readsPath, readsURI, readsHost, readsQuery bool

	opaque bool    // the test reads one of those, and no probe decides it
	exact  bool    // the rule tests only the path, and its author has declared with (?-i) that case and a final slash matter
	named  []probe // requests that the test names, either to match them or as exceptions
}

var (
	pathVars  = regexp.MustCompile(`[{[](PATH_INFO|REQUEST_URI)[]}]`)
	hostVars  = regexp.MustCompile(`[{[](HTTP_HOST|SERVER_NAME)[]}]`)
	queryVars = regexp.MustCompile(`[{[]QUERY_STRING[]}]|\{qs\[`)
	fileTest  = regexp.MustCompile(`^(exists|isfile|isdir|islink|isexec):`)

	scriptName = regexp.MustCompile(`\.(php|cgi)$`)

	// exceptionList matches a pattern such as ^/a/(?!b/), whose lookahead names the texts that it does not match.
	exceptionList = regexp.MustCompile(`^((?:\(\?-?i\))?\^(?:[\w/-]|\\\.)*)\(\?!(.*)$`)
)

// testedText returns the rule's test with its subject as a variable. It omits file names, and the query parameters of a jump,
// which guardQuery protects.
func (r Rule) testedText() string {
	switch {
	case r.Kind == KindMatch:
		return "${" + subjects[r.Subject] + "}"
	case fileTest.MatchString(r.Test):
		return ""
	case r.jumps():
		return strings.ReplaceAll(r.Test, "${qs[", "")
	}
	return r.Test
}

// newBranch returns the rule as a branch, or nil if it is none.
func newBranch(m *ruleModel) *branch {
	diverts := m.terminal && !m.guards && !m.rewritesPath && !m.matchesAll()
	satisfies := m.satisfiesLaterLogins() && !m.matchesAll()
	if !diverts && !satisfies && m.variable == "" {
		return nil
	}

	test := m.testedText()
	text := test
	if m.variable != "" {
		text += m.Action
	}

	b := &branch{
		ruleModel:  m,
		readsPath:  pathVars.MatchString(text),
		readsURI:   strings.Contains(text, "REQUEST_URI"),
		readsHost:  hostVars.MatchString(text),
		readsQuery: queryVars.MatchString(text),
	}
	if !b.readsPath && !b.readsHost && !b.readsQuery {
		return nil
	}

	switch {
	case !pathVars.MatchString(test) && !hostVars.MatchString(test) && !queryVars.MatchString(test):
		b.named = []probe{{host: "a.test", path: "/x", uri: "/x"}}
	case m.test == nil || !m.subject.readsOnly("PATH_INFO", "REQUEST_URI", "HTTP_HOST", "SERVER_NAME"):
		b.opaque = true
	case m.namesOnlyQueries():
		b.opaque = true
		b.readsQuery = true
	default:
		b.named = b.namedRequests()
		b.exact = strings.Contains(m.test.String(), "(?-i)") && !b.readsURI && !b.readsHost
	}
	return b
}

func hasQuery(uri string) bool { return strings.ContainsAny(uri, "?=&") }

// namesOnlyQueries reports whether the rule tests the URI, and seems to match only URIs with a query.
func (m *ruleModel) namesOnlyQueries() bool {
	lacksQuery := func(uri string) bool { return !hasQuery(uri) }
	return m.subject.reads("REQUEST_URI") && m.test != nil && !slices.ContainsFunc(m.test.Examples(nil), lacksQuery)
}

// pathSamples returns examples of the paths that the rule's pattern matches.
func (m *ruleModel) pathSamples() (paths []string) {
	if m.pattern == nil || m.Kind == KindIfNot {
		return nil
	}
	for _, text := range m.pattern.Examples(nil) {
		paths = append(paths, samplePath(text))
	}
	return paths
}

// samplePath completes an example of a pattern to a path.
func samplePath(text string) string {
	if strings.HasPrefix(text, ".") {
		return "/x" + text
	}
	return MergeSlashes("/" + text)
}

// namedRequests returns examples of what the rule's pattern matches, and of its exceptions.
func (b *branch) namedRequests() (named []probe) {
	add := func(texts []string, matches bool) {
		for _, text := range texts {
			p := b.probeFor(text)
			if b.matchesProbe(p) == matches && !(b.readsURI && hasQuery(p.uri)) {
				named = append(named, p)
			}
		}
	}

	add(b.test.Examples(nil), true)
	add(exceptionExamples(exceptionList, b.test), false)
	return named
}

// probeFor returns a request for which the subject of the rule's test is text.
func (b *branch) probeFor(text string) probe {
	p := probe{path: samplePath(text)}
	if b.readsHost {
		p.host = "a.test"
	}

	if b.subject.reads("HTTP_HOST", "SERVER_NAME") {
		host, path, hasPath := strings.Cut(text, "/")
		p.host = host
		if host == "" || host[0] == '.' || host[0] == ':' {
			p.host = "a" + host
		}

		p.path = "/x"
		if hasPath {
			p.path = "/" + path
		}
	}

	p.uri = p.path
	return p
}

func (b *branch) matchesProbe(p probe) bool {
	return b.matchesText(b.subject.expand(p.lookup, regexpMatch{}))
}

func (p probe) withPath(path string) probe {
	p.path = path
	p.uri = path
	return p
}

// plainRequests returns the requests that the rule names. If goal is not nil, they are also meant to match that rule.
func (b *branch) plainRequests(goal *ruleModel) (plain []probe) {
	if goal == nil {
		return b.named
	}

	testsPath := b.subject.reads("PATH_INFO", "REQUEST_URI")
	for _, named := range b.named[:min(len(b.named), 2)] {
		for _, path := range goal.samples[:min(len(goal.samples), 2)] {
			if !testsPath {
				plain = append(plain, named.withPath(path))
				continue
			}

			for _, candidate := range []string{path, MergeSlashes(named.path + path), MergeSlashes(path + named.path)} {
				p := named.withPath(candidate)
				matches := b.matchesProbe(p)
				isNamed := matches == b.matchesProbe(named) && (matches || strings.HasPrefix(candidate, named.path))
				if isNamed && goal.mustMatch(candidate) {
					plain = append(plain, p)
					break
				}
			}
		}
	}
	return plain
}

// evasions returns other spellings of the result of plainRequests.
func (b *branch) evasions(goal *ruleModel) (all []evasion) {
	if b.opaque {
		return b.assumedEvasions(goal)
	}

	for _, plain := range b.plainRequests(goal) {
		add := func(v variation, spelled probe) { all = b.appendEvasion(all, evasion{plain, spelled, v}) }
		if b.readsPath && scriptName.MatchString(plain.path) {
			add(variesScript, plain.withPath(plain.path+"/x"))
		}

		if b.readsPath && !b.exact {
			for _, path := range b.pathSpellings(plain.path) {
				add(variesPath, plain.withPath(path))
			}
		}

		if b.readsURI && len(plain.uri) > 1 {
			encoded := plain
			encoded.uri = "/%" + hexText(plain.uri[1:2]) + plain.uri[2:]
			add(variesEncoding, encoded)
		}

		if b.readsHost {
			for _, host := range hostSpellings(plain.host) {
				spelled := plain
				spelled.host = host
				add(variesHost, spelled)
			}
		}

		if b.readsPath && !b.exact && strings.HasSuffix(plain.path, ".php") {
			dir := plain.path[:strings.LastIndexByte(plain.path, '/')+1]
			if index := plain.withPath(dir + "index.php"); b.test == nil || b.matchesProbe(index) == b.matchesProbe(plain) {
				all = b.appendEvasion(all, evasion{index, plain.withPath(dir), variesIndex})
			}
		}

		if b.readsQuery {
			e := evasion{b.examine(plain), b.examine(plain), variesQuery}
			e.spelled.value += copiedSample
			all = append(all, e)
		}
	}
	return all
}

// assumedEvasions is evasions for a test that no probe decides. It assumes that a spelling can avoid what the test names.
func (b *branch) assumedEvasions(goal *ruleModel) (all []evasion) {
	paths := []string{"/x"}
	if goal != nil {
		paths = goal.samples
	}

	for _, path := range paths {
		e := evasion{plain: b.examine(probe{path: path, uri: path}), variation: variesUnknown}
		if b.readsQuery {
			e.variation = variesQuery
		}

		e.plain.applies = b.Kind != KindIfNot && !exceptionList.MatchString(b.Test)
		e.spelled = e.plain
		e.spelled.applies = !e.plain.applies
		if !b.guards || e.spelled.applies {
			all = append(all, e)
		}
	}
	return all
}

// suffixEvasions returns requests for the scripts, followed by a text that the rule names.
func (b *branch) suffixEvasions(scripts []string) (all []evasion) {
	if !b.subject.reads("PATH_INFO", "REQUEST_URI") {
		return nil
	}

	for _, script := range scripts {
		if slices.ContainsFunc(b.named, func(p probe) bool { return strings.HasPrefix(p.path, script+"/") }) {
			continue // the rule names this script
		}

		for _, named := range b.named {
			if b.matchesProbe(named) && !b.matchesProbe(named.withPath(script)) {
				all = b.appendEvasion(all, evasion{named.withPath(script), named.withPath(script + named.path), variesSuffix})
			}
		}
	}
	return all
}

// scripts returns examples of the scripts that the rule matches.
func (m *ruleModel) scripts() (paths []string) {
	for _, path := range m.samples {
		for _, script := range []string{path, MergeSlashes(path + "/index.php"), path + ".php"} {
			isBelowFile := script != path && strings.Contains(path[strings.LastIndexByte(path, '/'):], ".")
			if scriptName.MatchString(script) && !isBelowFile && m.mustMatch(script) {
				paths = append(paths, script)
				break
			}
		}
	}
	return paths
}

// appendEvasion appends e if the rule treats its requests differently.
func (b *branch) appendEvasion(all []evasion, e evasion) []evasion {
	e.plain = b.examine(e.plain)
	e.spelled = b.examine(e.spelled)

	differs := e.plain.applies != e.spelled.applies || (e.plain.applies && e.plain.value != e.spelled.value)
	if differs && !(b.guards && e.plain.applies) { // a login covers every spelling of what it matches
		return append(all, e)
	}
	return all
}

// examine returns p with the effect of the rule. A test that the probe does not decide counts as passed.
func (b *branch) examine(p probe) probe {
	applies, known := b.evaluate(p.lookup)
	p.applies = applies || !known
	if b.variable == "" {
		return p
	}

	p.value = b.argument.expand(p.lookup, b.groups(p.lookup))
	isCopy := b.argument.hasGroup() || b.argument.reads("PATH_INFO", "REQUEST_URI", "HTTP_HOST", "SERVER_NAME")
	if isCopy && p.value != "" {
		p.value = copiedSample + p.value
	}
	return p
}

// maxVariedSegments limits the spellings of a long path.
const maxVariedSegments = 8

// pathSpellings returns paths that frameworks such as Express route like path.
func (b *branch) pathSpellings(path string) (spellings []string) {
	segments := strings.SplitN(path, "/", maxVariedSegments)
	for i, segment := range segments {
		if segment == "" || scriptName.MatchString(segment) { // the name of a file has only one spelling
			continue
		}

		segments[i] = otherCase(segment)
		spellings = append(spellings, strings.Join(segments, "/"))
		if segment == "x" && b.test != nil && strings.Contains(b.test.String(), "[^/]") {
			segments[i] = "x/x" // sent as x%2Fx
			spellings = append(spellings, strings.Join(segments, "/"))
		}
		segments[i] = segment
	}

	// Like an access rule, a pattern for everything below /a/ need not cover /a.
	isDirectory := b.pattern != nil && b.mustMatch(path) == b.mustMatch(path+"x")
	switch {
	case !strings.HasSuffix(path, "/"):
		spellings = append(spellings, path+"/")
	case path != "/" && !isDirectory:
		spellings = append(spellings, path[:len(path)-1])
	}
	return spellings
}

// hostSpellings returns other values of the Host header that name the same site.
func hostSpellings(host string) []string {
	end := len(host)
	if colon := strings.LastIndexByte(host, ':'); colon > strings.LastIndexByte(host, ']') {
		end = colon
	}
	name, port := host[:end], host[end:]

	spellings := []string{otherCase(host)}
	if !strings.HasSuffix(name, ".") && !strings.HasSuffix(name, "]") {
		spellings = append(spellings, name+"."+port)
	}
	if port == "" {
		spellings = append(spellings, name+":80", name+":")
	}
	return spellings
}

func otherCase(text string) string {
	if upper := upperText(text); upper != text {
		return upper
	}
	return lowerText(text)
}
