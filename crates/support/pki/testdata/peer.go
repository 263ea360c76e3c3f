// Go's side of the comparison in src/compat.rs. It connects to the Unix socket in its argument, reads one command, and
// does so again until the socket is gone. Each command gets one line of output: "true" or "false".
//
//	load CASE                        whether the case's certificate and key load
//	client|server verify|show CASE   a handshake on the connection, which either verifies or presents the case
//	chain ROOT INTERMEDIATE LEAF     whether the certificates, in base64, verify for the server web.test
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"
)

func later() time.Time { return time.Now().Add(48 * time.Hour) }

func handshake(connection net.Conn, role, part, name string) bool {
	config := &tls.Config{Time: later, ServerName: "web.test", SessionTicketsDisabled: true}
	if part == "verify" {
		roots, _ := os.ReadFile(name + ".roots")
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM(roots)
		config.ClientCAs, config.ClientAuth = config.RootCAs, tls.RequireAndVerifyClientCert
		name = "p256"
	} else {
		config.InsecureSkipVerify = true
	}
	pair, _ := tls.LoadX509KeyPair(name+".chain", name+".pem")
	config.Certificates = []tls.Certificate{pair}
	// As client-go, which presents its certificate whatever CAs the server names.
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	if role == "client" {
		return tls.Client(connection, config).Handshake() == nil
	}
	return tls.Server(connection, config).Handshake() == nil
}

func verify(encoded []string) bool {
	var chain []*x509.Certificate
	for _, text := range encoded {
		der, _ := base64.StdEncoding.DecodeString(text)
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return false
		}
		chain = append(chain, certificate)
	}
	options := x509.VerifyOptions{
		Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), DNSName: "web.test", CurrentTime: later(),
	}
	options.Roots.AddCert(chain[0])
	options.Intermediates.AddCert(chain[1])
	_, err := chain[2].Verify(options)
	return err == nil
}

// read takes no more than is asked for, since a handshake may follow it.
func read(connection net.Conn, length int) (string, error) {
	line := make([]byte, length)
	_, err := io.ReadFull(connection, line)
	return string(line), err
}

func main() {
	for {
		connection, err := net.Dial("unix", os.Args[1])
		if err != nil {
			return
		}
		// A command starts with its length in five digits.
		var length int
		prefix, _ := read(connection, 5)
		fmt.Sscanf(prefix, "%d", &length)
		command, err := read(connection, length)
		if err != nil || length == 0 {
			return
		}
		switch words := strings.Fields(command); words[0] {
		case "load":
			_, err := tls.LoadX509KeyPair(words[1]+".chain", words[1]+".pem")
			fmt.Println(err == nil)
		case "chain":
			fmt.Println(verify(words[1:]))
		default:
			fmt.Println(handshake(connection, words[0], words[1], words[2]))
		}
		// Closing first could fail the other side's last write.
		connection.(*net.UnixConn).CloseWrite()
		io.Copy(io.Discard, connection)
		connection.Close()
	}
}
