package config

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/subscription"
)

const subscriptionServer = "http-subscription-server"

func (p *gatewayParser) setSubscriptions(e entry) error {
	if err := checkHostPort(e.value, true); err != nil {
		return err
	}

	s := &p.config.Gateway.Subscriptions
	s.Addr = e.value
	s.Where = e.position.String()
	if s.Keys == nil {
		sender := "any local user"
		if isRemotelyReachable(e.value) {
			sender = "any host that can send to this address"
		}
		p.notice(e.position, "%s = %s: %s can subscribe and receive client requests; set subscriptions-sign-check. Without it, "+
			"subscriptions are rejected if they name a Unix socket or if http-to is set", e.key, e.value, sender)
	}
	return nil
}

func (p *gatewayParser) setSubscriptionKeys(e entry) (err error) {
	p.config.Gateway.Subscriptions.Keys, err = subscription.ParseKeys(e.value)
	return err
}

// setSubscribe parses HOST:PORT:NAME[,MODIFIER1[,DIGEST:FILE]]. NAME may itself include a port.
func (p *gatewayParser) setSubscribe(e entry) (err error) {
	fields := strings.SplitN(e.value, ",", 3)
	host, rest, _ := strings.Cut(fields[0], ":")
	port, name, _ := strings.Cut(rest, ":")
	s := gateway.SubscribeConfig{Router: net.JoinHostPort(host, port), Server: subscription.Server{Host: name}}
	if len(fields) > 1 && fields[1] != "" {
		s.Server.Modifier1, err = parseByte(fields[1])
		if err != nil {
			return err
		}
	}

	if len(fields) > 2 {
		s.Key, err = p.readSigningKey(fields[2])
		if err != nil {
			return err
		}
	}
	return p.subscribe(e, s)
}

func (p *gatewayParser) setSubscribe2(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return err
	}

	var s gateway.SubscribeConfig
	for _, kv := range pairs {
		switch kv.key {
		case "server":
			s.Router = kv.value
		case "key":
			s.Server.Host = kv.value
		case "addr":
			s.Server.Address = kv.value
		case "weight":
			s.Server.Weight, err = parseIntInRange(kv.value, 1, 1000)
		case "modifier1":
			s.Server.Modifier1, err = parseByte(kv.value)
		case "modifier2":
			s.Server.Modifier2, err = parseByte(kv.value)
		case "sign":
			s.Key, err = p.readSigningKey(kv.value)
		default:
			err = fmt.Errorf("unknown key %s; valid keys are server, key, addr, weight, modifier1, modifier2 and sign", quoteName(kv.key))
		}
		if err != nil {
			return err
		}
	}
	return p.subscribe(e, s)
}

// readSigningKey loads the key that DIGEST:FILE names.
func (p *gatewayParser) readSigningKey(text string) (*subscription.Key, error) {
	_, file, _ := strings.Cut(text, ":")
	p.config.inputs.addFile(file)
	key, err := subscription.ReadKey(text)
	if err == nil {
		p.config.addSecretFile(file)
	}
	return key, err
}

func parseByte(text string) (uint8, error) {
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil {
		return 0, fmt.Errorf("%q is not a number from 0 to 255", text)
	}
	return uint8(n), nil
}

func (p *gatewayParser) subscribe(e entry, s gateway.SubscribeConfig) error {
	if err := checkHostPort(s.Router, false); err != nil {
		return fmt.Errorf("router address: %w", err)
	}
	if s.Server.Host == "" {
		return errors.New("missing host name to subscribe to; it follows the router address")
	}
	s.Where = e.position.String()
	p.config.Gateway.Subscribe = append(p.config.Gateway.Subscribe, s)
	return nil
}
