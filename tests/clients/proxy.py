"""A TCP proxy that can cut a client off from a node without closing any connection."""

import socket
import threading
from contextlib import suppress


def spawn(target, *args):
    threading.Thread(target=target, args=args, daemon=True).start()


class Proxy:
    def __init__(self, test, node):
        self.node = node
        self.is_cut = False
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"

        test.addCleanup(self.listener.close)
        spawn(self.accept)

    def accept(self):
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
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
                    target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)
