// Package krb5 lets this process log in to servers as a principal whose key is in a keytab, without any
// library of Kerberos on the machine.
//
// A Client asks a KDC for tickets (RFC 4120), over TCP. A Login presents one to a server by the SASL mechanism
// GSSAPI (RFC 4752), and finds out whether the server is the one that the ticket is for. gokrb5 has the messages and
// the ciphers; its own client is not used, since it cannot be told to give up.
package krb5

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/credentials"
	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/iana/nametype"
	"github.com/jcmturner/gokrb5/v8/iana/patype"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/cohortd/cohort/router"
)

// enctypes are those whose tokens are made as RFC 4121 says, the best first.
var enctypes = []int32{etypeID.AES256_CTS_HMAC_SHA384_192, etypeID.AES128_CTS_HMAC_SHA256_128, etypeID.AES256_CTS_HMAC_SHA1_96, etypeID.AES128_CTS_HMAC_SHA1_96}

const (
	maxReplyBytes = 1 << 20     // bytes that a KDC may answer
	renewBefore   = time.Minute // a ticket is renewed so long before its end
	nameType      = nametype.KRB_NT_PRINCIPAL
)

// Client is one principal. It serves many logins at once.
type Client struct {
	name  string
	realm string
	keys  *router.Watched[*keytab.Keytab]
	conf  *config.Config

	mu      sync.Mutex
	tickets map[string]ticket // by the name of the service
}

// ticket is for one service.
type ticket struct {
	messages.Ticket
	key     types.EncryptionKey
	expires time.Time
}

// New makes a Client for NAME or NAME@REALM, whose key is in the keytab. Where the KDCs are, krb5.conf says: that of
// KRB5_CONFIG, or /etc/krb5.conf.
func New(principal, path string) (*Client, error) {
	confPath := cmp.Or(os.Getenv("KRB5_CONFIG"), "/etc/krb5.conf")
	text, err := os.ReadFile(confPath)
	if err != nil {
		return nil, fmt.Errorf("where the KDCs are: %w", err)
	}
	conf, err := config.NewFromString(string(text))
	var skipped config.UnsupportedDirective
	if err != nil && !errors.As(err, &skipped) {
		return nil, fmt.Errorf("%s: %w", confPath, err)
	}
	name, realm, _ := strings.Cut(principal, "@")
	c := &Client{name: name, realm: cmp.Or(realm, conf.LibDefaults.DefaultRealm), keys: readKeytab(path), conf: conf, tickets: map[string]ticket{}}
	if c.name == "" || c.realm == "" {
		return nil, fmt.Errorf("%q is no NAME@REALM, and %s has no default_realm", principal, confPath)
	}
	conf.LibDefaults.DefaultTGSEnctypeIDs = enctypes
	conf.LibDefaults.RenewLifetime, conf.LibDefaults.Forwardable, conf.LibDefaults.Proxiable = 0, false, false
	_, _, err = c.credentials()
	return c, err
}

// readKeytab reads it again when it changes.
func readKeytab(path string) *router.Watched[*keytab.Keytab] {
	return router.Watch(path, func(text []byte) (k *keytab.Keytab, err error) {
		defer recoverAsError(&err)
		info, err := os.Stat(path)
		switch {
		case err != nil:
			return nil, err
		case info.Mode().Perm()&0o006 != 0:
			return nil, fmt.Errorf("%s can be read or written by everybody, who can then log in with it: chmod o-rw %s", path, path)
		}
		k = keytab.New()
		if k.Unmarshal(text) != nil { // its message has the keys in it
			return nil, fmt.Errorf("%s is no keytab, or it is damaged", path)
		}
		return k, nil
	})
}

// recoverAsError makes an error of a panic: gokrb5 does so at some of what is damaged.
func recoverAsError(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("what came is damaged: %v", p)
	}
}

// credentials are the principal's, and the types of its keys that count.
func (c *Client) credentials() (*credentials.Credentials, []int32, error) {
	keys, err := c.keys.Value()
	if err != nil {
		return nil, nil, err
	}
	creds := credentials.New(c.name, c.realm).WithKeytab(keys)
	var etypes []int32
	for _, t := range enctypes {
		if _, _, err := keys.GetEncryptionKey(creds.CName(), c.realm, 0, t); err == nil {
			etypes = append(etypes, t)
		}
	}
	if len(etypes) == 0 {
		return nil, nil, fmt.Errorf("the keytab has no key of AES for %s@%s", c.name, c.realm)
	}
	return creds, etypes, nil
}

// serviceTicket is one for the service, such as ldap/www.example.org: of before, as long as it counts.
func (c *Client) serviceTicket(ctx context.Context, service string) (t ticket, err error) {
	defer recoverAsError(&err)
	c.mu.Lock()
	t = c.tickets[service]
	c.mu.Unlock()
	if time.Until(t.expires) > renewBefore {
		return t, nil
	}
	creds, etypes, err := c.credentials()
	if err != nil {
		return t, err
	}
	tgt, err := c.requestTGT(ctx, creds, etypes)
	if err != nil {
		return t, fmt.Errorf("log in to the KDC as %s@%s: %w", c.name, c.realm, err)
	}
	if t, err = c.requestServiceTicket(ctx, creds, tgt, service); err != nil {
		return t, fmt.Errorf("ask the KDC for a ticket for %s: %w", service, err)
	}
	c.mu.Lock()
	c.tickets[service] = t
	c.mu.Unlock()
	return t, nil
}

// evictTicket is for a ticket that the service refused: its key may be a new one.
func (c *Client) evictTicket(service string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.tickets, service)
}

// requestTGT gets the ticket for which the KDC gives others. It proves at once that we have the key: RFC 4120, 5.2.7.2.
func (c *Client) requestTGT(ctx context.Context, creds *credentials.Credentials, etypes []int32) (t ticket, err error) {
	req, err := messages.NewASReqForTGT(c.realm, c.conf, creds.CName())
	if err != nil {
		return t, err
	}
	req.ReqBody.EType = etypes
	key, version, err := creds.Keytab().GetEncryptionKey(creds.CName(), c.realm, 0, etypes[0])
	if err != nil {
		return t, err
	}
	now, err := types.GetPAEncTSEncAsnMarshalled()
	if err != nil {
		return t, err
	}
	sealed, err := crypto.GetEncryptedData(now, key, keyusage.AS_REQ_PA_ENC_TIMESTAMP, version)
	if err != nil {
		return t, err
	}
	proof, err := sealed.Marshal()
	if err != nil {
		return t, err
	}
	req.PAData = types.PADataSequence{{PADataType: patype.PA_ENC_TIMESTAMP, PADataValue: proof}}
	text, err := req.Marshal()
	if err != nil {
		return t, err
	}
	var rep messages.ASRep
	if err := c.exchange(ctx, text, &rep); err != nil {
		return t, err
	}
	if _, err := rep.Verify(c.conf, creds, req); err != nil {
		return t, err
	}
	return ticket{rep.Ticket, rep.DecryptedEncPart.Key, rep.DecryptedEncPart.EndTime}, nil
}

// requestServiceTicket gets a ticket for the service.
func (c *Client) requestServiceTicket(ctx context.Context, creds *credentials.Credentials, tgt ticket, service string) (t ticket, err error) {
	name := types.NewPrincipalName(nametype.KRB_NT_SRV_HST, service)
	req, err := messages.NewTGSReq(creds.CName(), c.realm, c.conf, tgt.Ticket, tgt.key, name, false)
	if err != nil {
		return t, err
	}
	text, err := req.Marshal()
	if err != nil {
		return t, err
	}
	var rep messages.TGSRep
	if err := c.exchange(ctx, text, &rep); err != nil {
		return t, err
	}
	if err := rep.DecryptEncPart(tgt.key); err != nil {
		return t, err
	}
	if _, err := rep.Verify(c.conf, req); err != nil {
		return t, err
	}
	if got := rep.DecryptedEncPart.SName; !slices.Equal(got.NameString, name.NameString) {
		return t, fmt.Errorf("the KDC gives one for %s: a server in another realm is not supported", got.PrincipalNameString())
	}
	return ticket{rep.Ticket, rep.DecryptedEncPart.Key, rep.DecryptedEncPart.EndTime}, nil
}

// exchange asks the KDCs one after the other until one answers; an answer may be a refusal, which is an error.
func (c *Client) exchange(ctx context.Context, request []byte, reply interface{ Unmarshal([]byte) error }) error {
	addresses, err := c.kdcAddresses(ctx)
	if err != nil {
		return err
	}
	var failures []error
	for i, address := range addresses {
		text, err := sendToKDC(ctx, address, len(addresses)-i, request)
		if err == nil {
			return reply.Unmarshal(text)
		}
		failures = append(failures, fmt.Errorf("%s: %w", address, err))
	}
	return errors.Join(failures...)
}

// kdcAddresses are the addresses that krb5.conf has, or the DNS where krb5.conf wants that.
func (c *Client) kdcAddresses(ctx context.Context) (all []string, err error) {
	for _, r := range c.conf.Realms {
		if r.Realm == c.realm {
			all = append(all, r.KDC...)
		}
	}
	if len(all) > 0 || !c.conf.LibDefaults.DNSLookupKDC {
		if len(all) == 0 {
			err = fmt.Errorf("krb5.conf has no kdc for the realm %s", c.realm)
		}
		return all, err
	}
	_, found, err := net.DefaultResolver.LookupSRV(ctx, "kerberos", "tcp", c.realm)
	for _, s := range found {
		all = append(all, net.JoinHostPort(strings.TrimSuffix(s.Target, "."), fmt.Sprint(s.Port)))
	}
	return all, err
}

// sendToKDC is one question over TCP: RFC 4120, 7.2.2. It takes a fair part of the time, with so many still to ask.
func sendToKDC(ctx context.Context, address string, left int, request []byte) ([]byte, error) {
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)/time.Duration(left))
		defer cancel()
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(request))), request...)); err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	r := bufio.NewReader(conn)
	var length uint32
	if err := binary.Read(r, binary.BigEndian, &length); err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	if length > maxReplyBytes {
		return nil, fmt.Errorf("an answer of %d bytes", length)
	}
	var reply bytes.Buffer
	if _, err := io.CopyN(&reply, r, int64(length)); err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	return reply.Bytes(), nil
}
