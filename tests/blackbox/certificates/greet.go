package main

import (
	"bufio"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// segmented sends what is written in short TCP segments.
type segmented struct{ net.Conn }

func (s segmented) Write(bytes []byte) (int, error) {
	for part := range slices.Chunk(bytes, 100) {
		if _, err := s.Conn.Write(part); err != nil {
			return 0, err
		}
		time.Sleep(time.Millisecond)
	}
	return len(bytes), nil
}

// greet connects twice with each server name and each kind of handshake; the second time it offers a session.
func greet(directory, address string) error {
	chain, err := read(filepath.Join(directory, "server.pem"))
	if err != nil {
		return err
	}
	output := json.NewEncoder(os.Stdout)
	for _, name := range []string{"localhost", "localhost:2379", "127.0.0.1:2379", "[::1]:2379", "a b/ü", "a-.0"} {
		for kind, config := range map[string]*tls.Config{
			"TLS 1.2": {MaxVersion: tls.VersionTLS12},
			"TLS 1.3": {MinVersion: tls.VersionTLS13},
			// rustls lacks the first group, for which alone a key share is sent.
			"HelloRetryRequest": {CurvePreferences: []tls.CurveID{tls.SecP384r1MLKEM1024, tls.CurveP256}},
		} {
			config.ServerName, config.InsecureSkipVerify = name, true
			config.Certificates = []tls.Certificate{*chain}
			config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
			var last tls.ConnectionState
			result := verdictOf(name, kind, errors.Join(getVersion(address, config, &last), getVersion(address, config, &last)))
			result.Why += fmt.Sprintf("resumed %v, retried %v", last.DidResume, last.HelloRetryRequest)
			if err := output.Encode(result); err != nil {
				return err
			}
		}
	}
	return nil
}

func getVersion(address string, config *tls.Config, state *tls.ConnectionState) error {
	socket, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	connection := tls.Client(segmented{socket}, config)
	defer connection.Close()
	if err := connection.SetDeadline(time.Now().Add(patience)); err != nil {
		return err
	}
	if _, err := io.WriteString(connection, "GET /version HTTP/1.0\r\n\r\n"); err != nil {
		return err
	}
	response, err := http.ReadResponse(bufio.NewReader(connection), nil)
	*state = connection.ConnectionState()
	if err == nil && response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return err
}
