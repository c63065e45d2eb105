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

func (r *gatewayParser) setSubscriptions(e entry) error {
	if err := checkHostPort(e.value, true); err != nil {
		return err
	}
	s := &r.config.Gateway.Subscriptions
	s.Addr, s.Where = e.value, e.place.String()
	if s.Keys == nil && isOpen(e.value) {
		r.notice(e.place, "%s = %s: whoever can send there gets requests, with what clients say in them: see that only your applications can, or say who may with subscriptions-sign-check", e.key, e.value)
	}
	return nil
}

func (r *gatewayParser) setSubscriptionKeys(e entry) (err error) {
	r.config.Gateway.Subscriptions.Keys, err = subscription.ParseKeys(e.value)
	return err
}

// setSubscribe reads HOST:PORT:NAME[,MODIFIER1[,DIGEST:FILE]], where NAME may have a port of its own.
func (r *gatewayParser) setSubscribe(e entry) (err error) {
	fields := strings.SplitN(e.value, ",", 3)
	host, rest, _ := strings.Cut(fields[0], ":")
	port, name, _ := strings.Cut(rest, ":")
	s := gateway.Subscribe{Router: net.JoinHostPort(host, port), Server: subscription.Server{Host: name}}
	if len(fields) > 1 && fields[1] != "" {
		if s.Server.Modifier1, err = parseByte(fields[1]); err != nil {
			return err
		}
	}
	if len(fields) > 2 {
		if s.Key, err = subscription.ReadKey(fields[2]); err != nil {
			return err
		}
	}
	return r.subscribe(e, s)
}

func (r *gatewayParser) setSubscribe2(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return err
	}
	var s gateway.Subscribe
	for _, p := range pairs {
		switch p.key {
		case "server":
			s.Router = p.value
		case "key":
			s.Server.Host = p.value
		case "addr":
			s.Server.Address = p.value
		case "weight":
			s.Server.Weight, err = parseCount(p.value, 1, 1000)
		case "modifier1":
			s.Server.Modifier1, err = parseByte(p.value)
		case "modifier2":
			s.Server.Modifier2, err = parseByte(p.value)
		case "sign":
			s.Key, err = subscription.ReadKey(p.value)
		default:
			err = fmt.Errorf("%s is no key of subscribe2: there are server, key, addr, weight, modifier1, modifier2 and sign", quoteName(p.key))
		}
		if err != nil {
			return err
		}
	}
	return r.subscribe(e, s)
}

func parseByte(text string) (uint8, error) {
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil {
		return 0, fmt.Errorf("%q is not a number up to 255", text)
	}
	return uint8(n), nil
}

func (r *gatewayParser) subscribe(e entry, s gateway.Subscribe) error {
	if err := checkHostPort(s.Router, false); err != nil {
		return fmt.Errorf("which router? %w", err)
	}
	if s.Server.Host == "" {
		return errors.New("for which host? Its name comes behind the address of the router")
	}
	s.Where = e.place.String()
	r.config.Gateway.Subscribe = append(r.config.Gateway.Subscribe, s)
	return nil
}
