// A device with crypto/tls of Go. testbed/devices/program.py describes the protocol.
package main

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"strings"
)

const host = "127.0.0.1"

type request map[string]string

func main() {
	fmt.Println(strings.TrimPrefix(runtime.Version(), "go"))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		settings := request{}
		for _, word := range strings.Split(lines.Text(), "\t") {
			name, value, _ := strings.Cut(word, "=")
			settings[name] = value
		}
		if err := serve(settings); err != nil {
			fmt.Println(err)
		} else {
			fmt.Println("served")
		}
	}
}

func serve(settings request) error {
	config, err := configure(settings)
	if err != nil {
		return fmt.Errorf("settings: %w", err)
	}
	for count := settings.number("connections"); count > 0; count-- {
		connection, err := tls.Dial("tcp", host+":"+settings["port"], config)
		if err != nil {
			return fmt.Errorf("handshake: %w", err)
		}
		err = playDialogue(connection, settings["dialogue"])
		connection.Close()
		if err != nil {
			return fmt.Errorf("dialogue: %w", err)
		}
	}
	return nil
}

func configure(settings request) (*tls.Config, error) {
	authority, err := os.ReadFile(settings["ca"])
	if err != nil {
		return nil, err
	}
	config := &tls.Config{
		RootCAs:      x509.NewCertPool(),
		ServerName:   settings["sni"],
		MinVersion:   settings.number("version_min"),
		MaxVersion:   settings.number("version_max"),
		CipherSuites: settings.codes("suite_codes"),
		NextProtos:   settings.list("alpn"),
	}
	config.RootCAs.AppendCertsFromPEM(authority)
	for _, group := range settings.codes("group_codes") {
		config.CurvePreferences = append(config.CurvePreferences, tls.CurveID(group))
	}
	if settings["resume"] != "" {
		config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	}
	if settings["cert"] != "" {
		pair, err := tls.LoadX509KeyPair(settings["cert"], settings["key"])
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

func playDialogue(connection *tls.Conn, path string) error {
	rest, err := os.ReadFile(path)
	for isOwnTurn := true; err == nil && len(rest) > 0; isOwnTurn = !isOwnTurn {
		step := rest[2 : 2+binary.BigEndian.Uint16(rest)]
		rest = rest[2+len(step):]
		if isOwnTurn {
			_, err = connection.Write(step)
			continue
		}
		received := make([]byte, len(step))
		if _, err = io.ReadFull(connection, received); err == nil && !bytes.Equal(received, step) {
			err = errors.New("unexpected answer")
		}
	}
	return err
}

// These three return the zero value if the request lacks the setting.

func (settings request) list(name string) []string {
	if settings[name] == "" {
		return nil
	}
	return strings.Split(settings[name], ",")
}

func (settings request) codes(name string) (values []uint16) {
	for _, item := range settings.list(name) {
		value, _ := strconv.Atoi(item)
		values = append(values, uint16(value))
	}
	return values
}

func (settings request) number(name string) uint16 {
	value, _ := strconv.Atoi(settings[name])
	return uint16(value)
}
