// Stub programs for container images that no package provides. The executable's name selects the program.
//
//	pause                       holds a pod's namespaces
//	kube-apiserver-healthcheck  proxies the kubelet's HTTP probes to an API server that requires client certificates
//	hello                       a web server that responds with its host name, and stores records if given a file
//	api-client                  is ready while it can call the API with its service account
//	idle                        only passes the health checks of kops' addons, and also runs under their names
package main

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

func main() {
	programs := map[string]func() error{
		"pause": pause, "kube-apiserver-healthcheck": healthcheck, "hello": hello, "api-client": apiClient,
		"idle": idle, "cluster-proportional-autoscaler": idle, "aws-ebs-csi-driver": idle,
	}
	name := filepath.Base(os.Args[0])
	program, known := programs[name]
	if !known {
		log.Fatalf("unknown stub program %s", name)
	}
	if err := program(); err != nil {
		log.Fatalf("%s: %v", name, err)
	}
}

// pause waits for SIGINT or SIGTERM. As the first process of a pod, it also reaps orphaned children.
func pause() error {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGCHLD)
	for received := range signals {
		if received != syscall.SIGCHLD {
			return nil
		}
		for {
			if pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); pid <= 0 || err != nil {
				break
			}
		}
	}
	return nil
}

// healthcheck forwards health probes to the local API server, using a client certificate.
func healthcheck() error {
	caFile := flag.String("ca-cert", "", "path of the CA certificate")
	certFile := flag.String("client-cert", "", "path of the client certificate")
	keyFile := flag.String("client-key", "", "path of the client key")
	flag.Parse()
	authorities := x509.NewCertPool()
	pem, err := os.ReadFile(*caFile)
	if err != nil {
		return err
	}
	if !authorities.AppendCertsFromPEM(pem) {
		return fmt.Errorf("no certificate found in %s", *caFile)
	}
	certificate, err := tls.LoadX509KeyPair(*certFile, *keyFile)
	if err != nil {
		return err
	}
	settings := &tls.Config{RootCAs: authorities, Certificates: []tls.Certificate{certificate}}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: settings}, Timeout: 15 * time.Second}
	handle := func(response http.ResponseWriter, request *http.Request) {
		answer, err := client.Get("https://127.0.0.1" + request.URL.Path)
		if err != nil {
			http.Error(response, err.Error(), http.StatusBadGateway)
			return
		}
		defer answer.Body.Close()
		response.WriteHeader(answer.StatusCode)
		_, _ = io.Copy(response, answer.Body)
	}
	http.HandleFunc("/livez", handle)
	http.HandleFunc("/readyz", handle)
	http.HandleFunc("/healthz", handle)
	http.HandleFunc("/.kube-apiserver-healthcheck/healthz", func(response http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(response, "ok")
	})
	return http.ListenAndServe("127.0.0.1:3990", nil)
}

func hello() error {
	name, err := os.Hostname()
	if err != nil {
		return err
	}
	http.HandleFunc("/", func(response http.ResponseWriter, _ *http.Request) { fmt.Fprintln(response, "hello from", name) })
	if len(os.Args) > 1 {
		if err := serveRecords(os.Args[1]); err != nil {
			return err
		}
	}
	fmt.Println(name, "listens")
	return http.ListenAndServe(":8080", nil)
}

// serveRecords appends the body of each POST to a file, and responds to a GET with that file.
// Like a database, the process needs some time to shut down. A second copy that starts too early then overlaps with it.
func serveRecords(path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|os.O_SYNC, 0o644)
	if err != nil {
		return err
	}
	http.HandleFunc("/records", func(response http.ResponseWriter, request *http.Request) {
		if request.Method != http.MethodPost {
			http.ServeFile(response, request, path)
			return
		}
		record, err := io.ReadAll(request.Body)
		if err == nil {
			_, err = file.Write(append(record, '\n'))
		}
		if err != nil {
			http.Error(response, err.Error(), http.StatusInternalServerError)
		}
	})
	go func() {
		_ = pause()
		time.Sleep(8 * time.Second)
		os.Exit(0)
	}()
	return nil
}

// apiClient reads the CA once and the token for every request, as client-go does. It never reuses a connection.
func apiClient() error {
	const directory = "/var/run/secrets/kubernetes.io/serviceaccount/"
	pem, err := os.ReadFile(directory + "ca.crt")
	if err != nil {
		return err
	}
	settings := &tls.Config{RootCAs: x509.NewCertPool()}
	settings.RootCAs.AppendCertsFromPEM(pem)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: settings, DisableKeepAlives: true}}
	go http.ListenAndServe(":8080", http.HandlerFunc(func(response http.ResponseWriter, probe *http.Request) {
		token, _ := os.ReadFile(directory + "token")
		url := "https://" + os.Getenv("KUBERNETES_SERVICE_HOST") + "/api"
		request, _ := http.NewRequestWithContext(probe.Context(), http.MethodGet, url, nil)
		request.Header.Set("Authorization", "Bearer "+string(token))
		answer, err := client.Do(request)
		if err != nil {
			log.Print(err)
			response.WriteHeader(http.StatusBadGateway)
			return
		}
		answer.Body.Close()
		response.WriteHeader(answer.StatusCode)
	}))
	return pause()
}

// idle responds with 200 on the ports that kops' addons are probed on.
func idle() error {
	if len(os.Args) > 1 && os.Args[1] == "pre-stop-hook" {
		return nil
	}
	for _, port := range []string{":8080", ":8181", ":9808", ":9809"} {
		// All containers of a pod try all ports, so a port that is already in use is not an error.
		go http.ListenAndServe(port, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	}
	return pause()
}
