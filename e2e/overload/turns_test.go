//go:build integration

package overload

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
)

// costlyRequests returns a function that sends 100 requests for /costly every second. Each has 60 kB of User-Agent from
// one indexed line, and the given Authorization.
func costlyRequests(authorization string) func(net.Conn) {
	agent := hpack.HeaderField{Name: "user-agent", Value: strings.Repeat("aeiost", 660)}
	start := headerBlock("GET", "/costly", [2]string{"authorization", authorization}, [2]string{"accept-encoding", "br"})

	return func(conn net.Conn) {
		c := startRawHTTP2(conn, http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30})
		c.WriteSettingsAck()
		c.WriteWindowUpdate(0, 1<<30)

		var block bytes.Buffer
		encoder := hpack.NewEncoder(&block)
		for {
			for range 100 {
				block.Reset()
				block.Write(start)
				for range 15 {
					encoder.WriteField(agent)
				}
				c.open(block.Bytes(), true)
			}

			if !c.flush() {
				return
			}
			time.Sleep(time.Second)
		}
	}
}

// addLordRules appends rules to the configuration of the lord, and reloads it.
func (c *floodCluster) addLordRules(rules string) {
	c.T.Helper()
	lord := c.Nodes[0]
	ini, err := os.ReadFile(lord.Config)
	if err != nil {
		c.T.Fatal(err)
	}

	harness.WriteFile(c.T, lord.Config, string(ini)+"route = ^/reloaded return:202\n"+rules+"\n")
	c.T.Log(c.Cohort("reload", "--data", lord.Data))
	if status := httpStatus("http://" + c.listeners[0]["http-socket"] + "/reloaded"); status != 202 {
		c.T.Fatalf("the status after the reload is %d, want 202", status)
	}
}

func TestCostlyRulesSpareLordAndVisitor(t *testing.T) {
	var names []string
	for i := range 100 {
		names = append(names, fmt.Sprintf("%c%cbot%d", 'a'+i%26, 'a'+i%7, i))
	}
	bots := "(?i)(" + strings.Join(names, "|") + ")"

	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), 12)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
	harness.WriteFile(t, dir+"/users", "joe:"+string(hash)+"\n")
	harness.WriteFile(t, dir+"/jwks", `{"keys":[{"kty":"RSA","kid":"k","e":"AQAB","n":"`+encode(strings.Repeat("\xff", 512))+`"}]}`)
	harness.WriteFile(t, dir+"/large.txt", strings.Repeat(rand.Text(), 400_000))
	harness.WriteFile(t, dir+"/template", strings.Repeat("${REQUEST_METHOD} ", 20_000)+"${HTTP_USER_AGENT}")
	token := encode(`{"alg":"RS256","kid":"k"}`) + "." + encode(`{"iss":"i","aud":"a","exp":9999999999}`) + "." + encode(strings.Repeat("s", 512))

	// The visitor's requests have a long match too: 3 kB of its cookie.
	cookieRule := "route-if = regexp:" + strings.Repeat("${HTTP_COOKIE}", 15) + ";" + bots + " return:403\n"

	const costly = "route = ^/costly "
	for _, tt := range []struct {
		name, rules, authorization string
		starvesVisitor             bool // a backtracking match cannot be interrupted, so only the lease is protected
	}{
		{name: "names", rules: cookieRule + "route-user-agent = " + bots + " return:403"},
		{name: "many rules", rules: strings.Repeat("route-user-agent = (?i)[xy]z return:403\n", 100)},
		{name: "lookahead", rules: "route-user-agent = " + bots + "(?!x) return:403", starvesVisitor: true},
		{name: "rewrite and hash", rules: strings.Repeat(costly+"rewrite:/costly?${HTTP_USER_AGENT}\n"+costly+"hash:key=${QUERY_STRING},var=A,items=a;b\n", 3)},
		{name: "password", rules: costly + "basicauth:staff," + dir + "/users", authorization: "Basic " + encode("joe:wrong")},
		{name: "token", rules: costly + "jwt:jwks=" + dir + "/jwks,iss=i,aud=a", authorization: "Bearer " + token},
		{name: "compression", rules: costly + "compress:\n" + costly + "static:" + dir + "/large.txt"},
		{name: "template", rules: costly + "template:\n" + costly + "static:" + dir + "/template"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := startFloodCluster(t, "", "")
			c.addLordRules(tt.rules + "\n" + costly + "return:200")
			f := flood{listener: "https", protocol: overHTTP2, clients: 3, duration: 10 * time.Second, send: costlyRequests(tt.authorization)}
			if tt.starvesVisitor {
				c.withstand(f, 1, []int{0}, nil)
				return
			}
			c.withstand(f, 1, []int{0}, c.visit(true))
		})
	}
}

func TestBurstOfTLSClientsOnSlowNodeFailsNone(t *testing.T) {
	g := startLoadTestNode(t, loadTestSetup{memory: 1 << 30})
	g.cgroup.ThrottleCPU(t, g.pid, 20)

	protocols := []string{overHTTP1, overHTTP2}
	g.atOnce("clients", 3000, func(i int) error {
		protocol := protocols[i%2]
		conn, err := dialLoadTestConn(t, clientDialer(i), g.addr, protocol, 2*time.Minute)
		if err != nil {
			return fmt.Errorf("%s: %w", protocol, err)
		}
		conn.Close()
		return nil
	})
	t.Logf("the node granted %v turns", httpcheck.ScrapeTotals(t, g.metrics)["cohort_overload_turns_total"])
}
