package gateway

import (
	"testing"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/subscription"
)

func TestUnsignedSubscriptionCannotOverrideUpstreamOrNameUnixSocket(t *testing.T) {
	httpTo := []proxy.UpstreamConfig{{Target: "http:127.0.0.1:45010"}}
	for _, tt := range []struct {
		address string
		httpTo  []proxy.UpstreamConfig
		want    int
	}{
		{"127.0.0.1:45011", nil, 1},
		{"127.0.0.1:45011", httpTo, 0},
		{"/run/private.sock", httpTo, 0},
		{"/run/private.sock", nil, 0},
		{"unix:/run/a:1", nil, 0},
		{"@private", nil, 0},
		{"private.sock", nil, 0},
	} {
		cfg := Config{HTTPTo: tt.httpTo, Subscriptions: SubscriptionServerConfig{Addr: "127.0.0.1:45081"}}
		server := subscription.Server{Host: "shop.org", Address: tt.address, Weight: 1}
		packet, err := subscription.Packet{Server: server}.Append(nil, nil)
		must(t, err)
		_, h := newSite(t, cfg)
		if err := h.applySubscription(packet); len(h.Subscribers()) != tt.want {
			t.Errorf("%+v: subscribers = %v, error %v", tt, h.Subscribers(), err)
		}

		_, h = newSite(t, cfg)
		if h.RestoreSubscribers([]subscription.Server{server}); len(h.Subscribers()) != tt.want {
			t.Errorf("%+v: subscribers after a reload = %v", tt, h.Subscribers())
		}

		cfg.Subscriptions.Keys = new(subscription.Keys)
		_, h = newSite(t, cfg)
		if err := h.checkSubscriber(tt.address); err != nil {
			t.Errorf("%+v: with signatures: %v", tt, err)
		}
	}
}
