package webdav

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// treeModel is an in-memory model of a share, against which the real one is compared. Names have no trailing slash.
type treeModel map[string]modelNode

type modelNode struct {
	dir     bool
	content string
	prop    string
}

func (m treeModel) isDir(name string) bool { return name == root || m[name].dir }

func (m treeModel) has(name string) bool {
	_, ok := m[name]
	return ok || name == root
}

func (m treeModel) remove(name string) {
	maps.DeleteFunc(m, func(n string, _ modelNode) bool { return n == name || inside(n, name) })
}

func (m treeModel) put(name, content string) int {
	switch node, ok := m[name]; {
	case name == root, !m.isDir(dirOf(name)):
		return 409
	case node.dir:
		return 405
	case ok:
		m[name] = modelNode{content: content, prop: node.prop}
		return 204
	}
	m[name] = modelNode{content: content}
	return 201
}

func (m treeModel) mkcol(name string) int {
	switch {
	case m.has(name):
		return 405
	case !m.isDir(dirOf(name)):
		return 409
	}
	m[name] = modelNode{dir: true}
	return 201
}

func (m treeModel) delete(name string) int {
	switch {
	case name == root:
		return 403
	case !m.has(name):
		return 404
	}
	m.remove(name)
	return 204
}

func (m treeModel) patch(name, value string) int {
	if !m.has(name) {
		return 404
	}
	if node, ok := m[name]; ok {
		node.prop = value
		m[name] = node
	}
	return 207
}

// transfer models COPY and MOVE.
func (m treeModel) transfer(from, to string, move, overwrite, deep bool) int {
	switch {
	case from == root && move, to == root, from == to, inside(to, from), inside(from, to):
		return 403
	case !m.has(from):
		return 404
	case !m.isDir(dirOf(to)):
		return 409
	case m.has(to) && !overwrite:
		return 412
	}

	status := 201
	if m.has(to) {
		status = 204
		m.remove(to)
	}

	moved := treeModel{}
	for name, node := range m {
		if name == from || deep && inside(name, from) {
			moved[to+name[len(from):]] = node
		}
	}

	if move {
		m.remove(from)
	}
	maps.Copy(m, moved)
	return status
}

// After any sequence of requests, the share matches the model and has no temporary files.
func TestRandomRequestsMatchModel(t *testing.T) {
	for _, props := range []string{propsAuto, propsSidecar} {
		t.Run(props, func(t *testing.T) {
			rapid.Check(t, func(rt *rapid.T) {
				s, m := newShare(t, Config{Props: props}), treeModel{}
				name := rapid.SampledFrom([]string{root, "a", "b", "a/a", "a/b", "b/a", "a/a/a", "a/b/a"})
				for range rapid.IntRange(1, 40).Draw(rt, "requests") {
					request, want := drawRequest(rt, m, name)
					if w := s.do(request); w.Code != want {
						rt.Fatalf("%q: status %d, want %d: %s", request, w.Code, want, w.Body)
					}
				}
				m.compare(rt, s)
			})
		})
	}
}

// drawRequest generates a random request, applies it to the model and returns the expected status.
func drawRequest(rt *rapid.T, m treeModel, names *rapid.Generator[string]) (request string, want int) {
	name, to := names.Draw(rt, "name"), names.Draw(rt, "to")
	value := rapid.StringMatching(`[a-z]{0,3}`).Draw(rt, "value")
	switch kind := rapid.IntRange(0, 6).Draw(rt, "kind"); kind {
	case 0, 1:
		return "PUT /dav/" + urlName(name) + "\n\n" + value, m.put(name, value)
	case 2:
		return "MKCOL /dav/" + urlName(name), m.mkcol(name)
	case 3:
		return "DELETE /dav/" + urlName(name), m.delete(name)
	case 4:
		if value == "" {
			value = "v"
		}
		return "PROPPATCH /dav/" + urlName(name) + "\n\n" + setBody("p", value), m.patch(name, value)
	default:
		overwrite, deep := rapid.Bool().Draw(rt, "overwrite"), rapid.Bool().Draw(rt, "deep")
		header := "\nDestination: /dav/" + urlName(to)
		if !overwrite {
			header += "\nOverwrite: F"
		}
		if kind == 5 {
			return "MOVE /dav/" + urlName(name) + header, m.transfer(name, to, true, overwrite, true)
		}
		if !deep {
			header += "\nDepth: 0"
		}
		return "COPY /dav/" + urlName(name) + header, m.transfer(name, to, false, overwrite, deep)
	}
}

func urlName(name string) string { return strings.TrimPrefix(name, root) }

func (m treeModel) compare(rt *rapid.T, s *testShare) {
	want := map[string]string{}
	for name, node := range m {
		if node.dir {
			want[name+"/"] = ""
		} else {
			want[name] = node.content
		}

		body := s.do("PROPFIND /dav/" + name + "\nDepth: 0\n\n" + propBody("p")).Body.String()
		if has := strings.Contains(body, ">"+node.prop+"</x:p>"); node.prop != "" && !has || node.prop == "" && !strings.Contains(body, "HTTP/1.1 404") {
			rt.Fatalf("%s: property %q: %s", name, node.prop, body)
		}
	}

	got := s.files()
	maps.DeleteFunc(got, func(name, _ string) bool { return strings.Contains(name, sidecarDir) })
	if !maps.Equal(got, want) {
		rt.Fatalf("files %q, want %q", got, want)
	}

	for _, left := range slices.Collect(maps.Keys(s.files())) {
		if strings.Contains(left, tempPrefix) || strings.Contains(left, oldPrefix) {
			rt.Fatalf("left over: %s", left)
		}
	}
}
