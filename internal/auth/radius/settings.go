package radius

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	codec "layeh.com/radius"
	"layeh.com/radius/rfc2865"

	"github.com/cohortd/cohort/internal/auth"
)

// ruleOptions are what a rule says, but for its servers.
type ruleOptions struct {
	realm    string
	protocol authProtocol
	groups   []codec.Type // attributes whose values are groups
	address  net.IP       // nil: where the request goes out
	port     uint32
	id       string // "": none
	called   string // "": none
}

// Bounds and defaults of arguments.
const (
	minSecretBytes = 16 // bytes: below it the user is told
	maxRetries     = 10
	defaultRetries = 2
	tlsSecret      = "radsec" // RFC 6614, 2.3
)

var optionKeys = []string{
	"realm", "server", "secret", "secret_file", "proto", "message_authenticator", "retries", "nas_port", "nas_address", "nas_id",
	"called", "groups", "transport", "ca", "cert", "key", "status_server",
}

// newBackend reads the arguments of a rule. Notices are what is not wrong with them, and should be known.
func newBackend(args string) (b *Backend, notices []string, err error) {
	opts, err := auth.ParseKeyValues(args, ',', optionKeys...)
	if err != nil {
		return nil, nil, err
	}
	b = &Backend{}
	if b.Common, err = auth.ParseBackendOptions(opts); err != nil {
		return nil, nil, err
	}
	b.MaxConcurrent = maxConns * idsPerConn
	b.CachePerClient = true // Calling-Station-Id
	model := newServer("")
	secret, short, err := loadSecret(opts)
	model.secret = secret
	err = errors.Join(err, b.ruleOptions.parse(opts), model.parseOptions(opts))
	if err != nil {
		return nil, nil, err
	}
	if short {
		notices = append(notices, fmt.Sprintf("the secret has %d bytes: who listens can guess one under %d", len(secret), minSecretBytes))
	}
	b.servers, err = parseServers(opts, model)
	return b, notices, err
}

// loadSecret reads secret= or secret_file=. Messages never have it in them.
func loadSecret(opts map[string]string) (secret []byte, short bool, err error) {
	text, direct := opts["secret"]
	path, file := opts["secret_file"]
	overTLS := opts["transport"] == "tls"
	switch {
	case direct && file:
		return nil, false, errors.New("secret= and secret_file= are both there: one is enough")
	case file:
		if secret, err = readSecretFile(path); err != nil {
			return nil, false, err
		}
	case direct:
		secret = []byte(text)
	case overTLS:
		secret = []byte(tlsSecret)
	default:
		return nil, false, errors.New("it needs secret= or secret_file=: what the server has for this client")
	}
	if len(secret) == 0 {
		return nil, false, errors.New("the secret is empty: anybody could answer for the server")
	}
	return secret, len(secret) < minSecretBytes && !overTLS, nil
}

func readSecretFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, fmt.Errorf("secret_file: %w", err)
	case info.Mode().Perm()&0o002 != 0:
		return nil, fmt.Errorf("secret_file=%s can be written by everybody: chmod o-w %s", path, path)
	}
	text, err := os.ReadFile(path)
	return bytes.TrimRight(text, "\r\n"), err
}

func (o *ruleOptions) parse(opts map[string]string) error {
	realm, ok := opts["realm"]
	o.realm, o.id, o.called = realm, opts["nas_id"], opts["called"]
	proto := cmp.Or(opts["proto"], "pap")
	known := false
	o.protocol, known = protocols[proto]
	port, portErr := strconv.ParseUint(cmp.Or(opts["nas_port"], "0"), 10, 32)
	o.port = uint32(port)
	switch {
	case !ok:
		return errors.New("it needs realm=: what the client shows its user")
	case strings.ContainsFunc(realm+o.id+o.called, unicode.IsControl):
		return errors.New("realm=, nas_id= or called= has a control byte in it")
	case len(o.id) > 253 || len(o.called) > 253:
		return errors.New("nas_id= or called= has more than 253 bytes")
	case !known:
		return fmt.Errorf("proto=%s: it is one of %s", proto, strings.Join(slices.Sorted(maps.Keys(protocols)), ", "))
	case portErr != nil:
		return fmt.Errorf("nas_port=%s: it is a number up to %d", opts["nas_port"], uint32(1<<32-1))
	}
	if text := opts["nas_address"]; text != "" {
		if o.address = net.ParseIP(text); o.address == nil {
			return fmt.Errorf("nas_address=%s: it is an IP address", text)
		}
	}
	return o.parseGroups(opts["groups"])
}

func (o *ruleOptions) parseGroups(text string) error {
	if text == "" {
		return nil
	}
	for _, name := range strings.Split(text, "|") {
		switch name {
		case "class":
			o.groups = append(o.groups, rfc2865.Class_Type)
		case "filter-id":
			o.groups = append(o.groups, rfc2865.FilterID_Type)
		default:
			return fmt.Errorf("groups=%s: it is class, filter-id, or class|filter-id", text)
		}
	}
	return nil
}

// parseOptions reads what all servers of the rule have in common.
func (s *radiusServer) parseOptions(opts map[string]string) error {
	switch opts["transport"] {
	case "", "udp":
	case "tls":
		s.stream, s.signing = true, signingOptional // the connection tells who answers
	default:
		return fmt.Errorf("transport=%s: it is udp or tls", opts["transport"])
	}
	switch opts["message_authenticator"] {
	case "":
	case "require":
		s.signing = signingRequired
	case "auto":
		s.signing = signingAuto
	case "optional":
		s.signing = signingOptional
	default:
		return fmt.Errorf("message_authenticator=%s: it is require, auto or optional", opts["message_authenticator"])
	}
	n, err := strconv.ParseUint(cmp.Or(opts["retries"], strconv.Itoa(defaultRetries)), 10, 8)
	if err != nil || n > maxRetries {
		return fmt.Errorf("retries=%s: it is a number up to %d", opts["retries"], maxRetries)
	}
	s.retries = int(n)
	return auth.ParseBoolOption(opts, "status_server", &s.useStatusServer)
}

// parseServers makes a server like model of each address in server=.
func parseServers(opts map[string]string, model *radiusServer) (all []*radiusServer, err error) {
	credentials, err := loadTLSConfig(opts, model.stream)
	if err != nil {
		return nil, err
	}
	port := "1812"
	if model.stream {
		port = "2083"
	}
	if opts["server"] == "" {
		return nil, fmt.Errorf("it needs server=HOST:%s; more of them with | between", port)
	}
	for _, addr := range strings.Split(opts["server"], "|") {
		host, text, err := net.SplitHostPort(addr)
		if number, numeric := strconv.ParseUint(text, 10, 16); err != nil || host == "" || numeric != nil || number == 0 {
			return nil, fmt.Errorf("server=%s: it is HOST:PORT, such as HOST:%s", addr, port)
		}
		if slices.ContainsFunc(all, func(s *radiusServer) bool { return s.addr == addr }) {
			return nil, fmt.Errorf("server=: %s is there twice", addr)
		}
		s := newServer(addr)
		s.secret, s.signing, s.retries, s.useStatusServer, s.stream = model.secret, model.signing, model.retries, model.useStatusServer, model.stream
		s.dial = dialer(addr, host, credentials)
		all = append(all, s)
	}
	return all, nil
}

// dialer opens sockets that take datagrams from that address only, or connections where there are credentials.
// Names are looked up each time: who moved is found.
func dialer(addr, host string, credentials *tls.Config) func(ctx context.Context) (net.Conn, error) {
	if credentials == nil {
		return func(ctx context.Context) (net.Conn, error) {
			var d net.Dialer
			return d.DialContext(ctx, "udp", addr)
		}
	}
	cfg := credentials.Clone()
	cfg.ServerName = host
	d := &tls.Dialer{Config: cfg}
	return func(ctx context.Context) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) }
}

// loadTLSConfig reads ca=, cert= and key=. It is nil for UDP.
func loadTLSConfig(opts map[string]string, stream bool) (*tls.Config, error) {
	ca, cert, key := opts["ca"], opts["cert"], opts["key"]
	switch {
	case !stream && ca+cert+key != "":
		return nil, errors.New("ca=, cert= and key= are for transport=tls")
	case !stream:
		return nil, nil
	case (cert == "") != (key == ""):
		return nil, errors.New("cert= and key= belong together: the certificate this client shows, and its key")
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12}
	if ca != "" {
		text, err := os.ReadFile(ca)
		if err != nil {
			return nil, fmt.Errorf("ca: %w", err)
		}
		c.RootCAs = x509.NewCertPool()
		if !c.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("ca=%s: there is no certificate in it", ca)
		}
	}
	if cert != "" {
		pair, err := tls.LoadX509KeyPair(cert, key)
		if err != nil {
			return nil, fmt.Errorf("cert= and key=: %w", err)
		}
		c.Certificates = []tls.Certificate{pair}
	}
	return c, nil
}

// addNASAttributes puts into p who asks, and for whom. Servers count failures by the client's address.
func (o *ruleOptions) addNASAttributes(p *codec.Packet, remote string, local net.Addr) error {
	ip := o.address
	if ip == nil {
		ip = ipFromAddr(local)
	}
	err := errors.Join(rfc2865.NASPort_Add(p, rfc2865.NASPort(o.port)), addNASAddress(p, ip))
	for t, text := range map[codec.Type]string{
		rfc2865.NASIdentifier_Type:    o.id,
		rfc2865.CalledStationID_Type:  o.called,
		rfc2865.CallingStationID_Type: remote,
	} {
		if text != "" {
			err = errors.Join(err, addAttribute(p, t, []byte(text)))
		}
	}
	return err
}

// isValidName says whether a value of an answer is text that can go into a variable.
func isValidName(text string) bool {
	return text != "" && utf8.ValidString(text) && !strings.ContainsFunc(text, unicode.IsControl)
}
