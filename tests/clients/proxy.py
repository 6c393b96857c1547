"""Servers that stand between a client and a node."""

import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer


def spawn(target, *args):
    threading.Thread(target=target, args=args, daemon=True).start()


class Proxy:
    """A TCP proxy that can cut a client off from a node without closing any connection."""

    def __init__(self, test, node, prefix=""):
        """With a `prefix`, the proxy serves the API only under that path."""
        self.node = node
        self.prefix = prefix
        self.is_cut = False
        self.traffic = []
        self.connections = 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}{prefix}"

        test.addCleanup(self.listener.close)
        spawn(self.accept)

    def accept(self):
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                self.connections += 1
                spawn(self.serve, client)

    def serve(self, client):
        address = ("127.0.0.1", self.node.port)
        with suppress(OSError), client, socket.create_connection(address) as server:
            spawn(self.forward, server, client)
            self.forward(client, server)

    def forward(self, source, target):
        # A connection that has lost data stays silent, because TCP never delivers past a gap.
        has_lost_data = False
        with suppress(OSError):
            while data := source.recv(65536):
                has_lost_data |= self.is_cut
                if not has_lost_data:
                    self.traffic.append(data)
                    target.sendall(self.strip_prefix(data))
            target.shutdown(socket.SHUT_RDWR)

    def strip_prefix(self, data):
        if not self.prefix:
            return data
        data = data.replace(b" /v1/", b" /unknown/")
        return data.replace(f" {self.prefix}/v1/".encode(), b" /v1/")


class Redirector:
    """Redirects each GET to the same path at `target`."""

    def __init__(self, test, target):
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response_only(302)
                self.send_header("Location", target.url + self.path)
                self.end_headers()

        server = HTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{server.server_port}"

        test.addCleanup(server.server_close)
        test.addCleanup(server.shutdown)
        spawn(server.serve_forever)
