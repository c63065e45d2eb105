package limiter

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/cohortd/cohort/api"
)

// After the first request has used up the key, each other spelling must be refused or rejected.
func TestSpellingsOfAKeyAreCountedOrRejected(t *testing.T) {
	for _, c := range []struct {
		key, field, first string // an empty field means the query string
		want              map[string]int
	}{
		{"${HTTP_X_KEY}", "X-Key", "k", map[string]int{"k  ": 429, "\tk": 429, "\xa0k \x85\t": 429, "\u2003k\u00a0": 429, "kà": 200, "k\n": 400}},
		{"${HTTP_AUTHORIZATION}", "Authorization", "Bearer k", map[string]int{
			"Bearer   k": 429, "bEARER\tk": 429, "Bearer\xa0 k": 429, "Bearer K": 200, "Bearer k x": 400, "Bearer \u2003k": 429,
		}},
		{"${base64[HTTP_AUTHORIZATION]}", "Authorization", "Token k", map[string]int{"TOKEN  k": 429, "token k": 429, "Token K": 200}},
		{"${HTTP_AUTHORIZATION}", "Authorization", "Basic dTpwdw==", map[string]int{
			"basic  dTpwdw==": 429, "Basic dTpwdx==": 400, "Basic dT.pwdw==": 400, "Basic dTpwdw==x": 400,
		}},
		{"${cookie[sid]}", "Cookie", "sid=abc", map[string]int{
			`sid="\141bc"`: 400, `sid="\abc"`: 400, "sid=abc\u2003": 429, "sid=x; \u00a0sid=abc": 400, `other="\141"; sid=abc`: 429,
		}},
		{"${qs[api_key]}", "", "api_key=K", map[string]int{
			"api_key=N&api.key=K": 400, "api_key=N&api+key=K": 400, "api_key=N&api[key=K": 400, "api_key=N&api_key%00x=K": 400,
			"api_key=N&api_key[]=K": 400, "api.key[0]=K": 400, "api.key=K": 429, "api_key=K&api-key=N&api_keys[]=N": 429,
		}},
		{"${qs[id_]}", "", "id_=K", map[string]int{"id_=N&id+=K": 400, "id_=K&id=N": 429}},
		{"${qs[a[id]]}", "", "a[id]=K", map[string]int{"a[id]=N&a[id]x=K": 400, "a%5Bid%5D=K&a[name]=N": 429}},
		{"${cookie[s_id]}", "Cookie", "s_id=K", map[string]int{
			"s.id=K; s_id=N": 400, "s id=K; s_id=N": 400, "s+id=K; s_id=N": 400, "s[id=K; s_id=N": 400, "s.id=K": 429,
		}},
		{"${qs[k]}", "", "k=a%25z", map[string]int{"k=%61%z": 429, "k=+a%25z": 429, "k=a%25z;x": 400, "x;k=a%25z": 400, "x=;&k=a%25z": 429}},
	} {
		for _, entry := range []string{"rule", "forward-auth"} {
			runFixture(t, "name=a,rate=1/m,key="+c.key, func(t *testing.T, f *fixture) {
				expect := func(spelling string, want int) {
					req := request("/a/200", alice, c.field, spelling)
					if c.field == "" {
						req = request("/a/200?"+spelling, alice)
					}
					if got := f.status(entry, req); got != want {
						t.Errorf("%s with key=%s: %q got %d, want %d", entry, c.key, spelling, got, want)
					}
				}

				expect(c.first, 200)
				for spelling, want := range c.want {
					expect(spelling, want)
				}
			})
		}
	}
}

// status returns the status of req under limit a, through a rule or through forward-auth.
func (f *fixture) status(entry string, req *http.Request) int {
	if entry == "rule" {
		resp := httptest.NewRecorder()
		f.router.ServeHTTP(resp, req)
		return resp.Code
	}

	switch d, err := f.Policy().CheckForwarded(f.t.Context(), "a", req); {
	case errors.Is(err, ErrInvalid):
		return http.StatusBadRequest
	case err != nil:
		return http.StatusServiceUnavailable
	case !d.Allowed:
		return http.StatusTooManyRequests
	}
	return http.StatusOK
}

func TestHeaderThatUpstreamWouldNotReceiveIsRejected(t *testing.T) {
	for item, field := range map[string]string{"key=${HTTP_X_KEY}": "X-Key", "cost=${HTTP_COST}": "Cost", "key=${cookie[sid]}": "Cookie"} {
		runFixture(t, "name=a,rate=9/m,"+item, func(t *testing.T, f *fixture) {
			for _, entry := range []string{"rule", "forward-auth"} {
				for _, c := range []struct {
					connection []string
					trailer    http.Header
					want       int
				}{
					{[]string{"close, X-Other"}, http.Header{"X-Other": nil}, 200},
					{[]string{field}, nil, 400},
					{[]string{"close", "te,\t" + field + " ,x"}, nil, 400},
					{nil, http.Header{field: nil}, 400},
				} {
					req := request("/a/200", alice, field, "1")
					req.Header["Connection"], req.Trailer = c.connection, c.trailer
					if got := f.status(entry, req); got != c.want {
						t.Errorf("%s with %s: Connection %q and trailers %v got %d, want %d", entry, item, c.connection, c.trailer, got, c.want)
					}
				}
			}
		})
	}
}

func TestOverrideAppliesToEverySpellingOfAuthorization(t *testing.T) {
	runFixture(t, "name=a,rate=1/m,key=${HTTP_AUTHORIZATION}", func(t *testing.T, f *fixture) {
		if err := f.Set(t.Context(), "a", api.LimitSetRequest{Key: "ApiKey k", Rates: []string{"2/m"}}); err != nil {
			t.Fatal(err)
		}
		f.want("200 200 429", "/a/200", alice, "Authorization", "APIKEY  k")
	})
}

func TestLimitRuleMatchesPathsLikeDenyRule(t *testing.T) {
	runFixture(t, "name=a,rate=1/m", func(t *testing.T, f *fixture) {
		f.want("200", "/a/200", alice)
		for _, path := range []string{"/a;x/200", "/a%3bx/200", "/;x/a/200", "/a%5c200", "//a/200"} {
			f.want("429", path, alice)
		}
		f.want("400", "/a;x%2fy/200", alice)
		f.want("200", "/ab;x/200", alice)
	})
}
