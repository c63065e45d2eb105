package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/router"
)

// packet is a request of the uwsgi protocol, which a web server sends for its client. net/http gets the same request in
// HTTP/1.0: so the answer has no chunks and ends with the connection, as such servers want it.
type packet struct {
	raw    []byte // what has come of it
	text   []byte // what net/http has still to read of it
	told   router.Told
	passed bool // net/http has read all of it; what comes is the body
}

// missing is how many bytes have still to come, as far as is known.
func (k *packet) missing() int {
	if len(k.raw) < uwsgi.HeaderSize {
		return uwsgi.HeaderSize - len(k.raw)
	}
	return uwsgi.HeaderSize + uwsgi.ParseHeader([uwsgi.HeaderSize]byte(k.raw)).Size - len(k.raw)
}

// readPacket reads a packet and gives it away as HTTP. It can be called again after a deadline has passed.
func (c *conn) readPacket(p []byte) (int, error) {
	k := c.packet
	for k.text == nil {
		if most := k.missing(); most > 0 {
			n, err := c.read(p[:min(most, len(p))])
			if k.raw = append(k.raw, p[:n]...); errors.Is(err, errNoWire) {
				return 0, c.refusePacket("This address speaks " + string(c.listen.Front))
			}
			if err != nil {
				return 0, err
			}
			if len(k.raw) == uwsgi.HeaderSize && isText(k.raw) {
				return 0, c.refusePacket("This address speaks the uwsgi protocol, not HTTP")
			}
			continue
		}
		head := uwsgi.ParseHeader([uwsgi.HeaderSize]byte(k.raw))
		if head.Modifier1 == uwsgi.Ping && head.Size == 0 {
			c.send([]byte{uwsgi.Ping, 0, 0, 1})
			return 0, io.EOF
		}
		var err error
		if k.text, k.told.Vars, err = asHTTP(k.raw[uwsgi.HeaderSize:]); err != nil {
			return 0, c.refusePacket(err.Error())
		}
		k.told.Modifier1, k.told.Modifier2, k.raw = head.Modifier1, head.Modifier2, nil
	}
	n := copy(p, k.text)
	k.text = k.text[n:]
	k.passed = len(k.text) == 0
	return n, nil
}

// refusePacket says what is wrong, and ends the connection.
func (c *conn) refusePacket(why string) error {
	c.send([]byte(badRequest + why + "\n"))
	c.last.Store(true) // more may be under way, and would destroy the answer
	return io.EOF
}

var errNoRequest = errors.New("the packet has no request in it")

// asHTTP takes the variables of a packet apart: headers become a head in HTTP, all else is told. Of two with one name the
// last counts.
func asHTTP(raw []byte) (head []byte, told [][2]string, err error) {
	var vars [][2]string
	at := map[string]int{}
	err = uwsgi.ParseVars(raw, func(name, value string) {
		if i, again := at[name]; again {
			vars[i][1] = value
			return
		}
		at[name] = len(vars)
		vars = append(vars, [2]string{name, value})
	})
	switch {
	case err != nil:
		return nil, nil, err
	case len(vars) == 0:
		return nil, nil, errNoRequest
	}
	value := func(name string) string {
		if i, ok := at[name]; ok {
			return vars[i][1]
		}
		return ""
	}
	head = fmt.Appendf(nil, "%s %s HTTP/1.0\r\n", cmp.Or(value("REQUEST_METHOD"), "GET"), httpmsg.EscapeTarget(cmp.Or(value("REQUEST_URI"), uriOf(value))))
	for _, v := range vars {
		name, value := v[0], v[1]
		if err := checkVar(name, value); err != nil {
			return nil, nil, err
		}
		switch header, kind := headerOf(name); {
		case kind == ofRequest && (value != "" || strings.HasPrefix(name, "HTTP_")):
			head = httpmsg.AppendHeader(head, header, value)
		case kind == ofConnection, kind == noHeader && name != "REQUEST_METHOD" && name != "REQUEST_URI":
			told = append(told, v)
		}
	}
	return append(head, "\r\n"...), told, nil
}

// uriOf is what a client must have asked for, where nobody says it.
func uriOf(value func(name string) string) string {
	path := (&url.URL{Path: value("SCRIPT_NAME") + value("PATH_INFO")}).EscapedPath()
	if query := value("QUERY_STRING"); query != "" {
		path += "?" + query
	}
	return path
}

// checkVar refuses what could be taken for something else further on: as the end of a line, of a path, or of a variable in
// the environment of a script. Certificates have lines.
func checkVar(name, value string) error {
	isWrong := httpmsg.IsControl
	if strings.HasPrefix(name, "HTTPS_") || strings.HasPrefix(name, "SSL_") {
		isWrong = func(c rune) bool { return c == 0 }
	}
	if name == "" || strings.ContainsAny(name, "=\x00") || strings.IndexFunc(name, httpmsg.IsControl) >= 0 || strings.IndexFunc(value, isWrong) >= 0 {
		return fmt.Errorf("the variable %.100q has control bytes in it", name)
	}
	return nil
}

// What a variable of a packet is to net/http.
const (
	noHeader     = iota
	ofRequest    // a header that it is to see
	ofConnection // one between the client and the server in front: there is another connection here, and the body has no chunks
	misspelt     // one that nobody is to see: other programs might take it for another header
)

func headerOf(name string) (header string, kind int) {
	if !strings.HasPrefix(strings.ToUpper(name), "HTTP_") && name != "CONTENT_TYPE" && name != "CONTENT_LENGTH" {
		return "", noHeader
	}
	header, ok := httpmsg.HeaderName(name)
	switch {
	case !ok, strings.ToUpper(name) != name, strings.Contains(name, "-"), name == "HTTP_CONTENT_TYPE", name == "HTTP_CONTENT_LENGTH":
		return "", misspelt
	case header == "Expect", slices.Contains(httpmsg.HopByHop, header):
		return header, ofConnection
	}
	return header, ofRequest
}

// forwardedVars returns the variables that a reverse proxy sent with the request that has the context ctx. It returns
// nil for a request that arrived over HTTP.
func forwardedVars(ctx context.Context) [][2]string {
	if c, ok := ctx.Value(connKey{}).(*conn); ok && c.packet != nil {
		return c.packet.told.Vars
	}
	return nil
}
