"""A server for thousands of connections. /hang stops reading and never responds, /large never
finishes its response, and /socket accepts a WebSocket."""

import resource
import select
import socket

resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
STALLS = {
    b"/hang": b"",
    b"/large": b"HTTP/1.1 200 OK\r\nContent-Length: 9999999\r\n\r\n" + bytes(300_000),
    b"/socket": b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
}
listener, poller, clients = socket.create_server(("", 8000), backlog=4096), select.epoll(), {}
poller.register(listener, select.EPOLLIN)
while True:
    for fd, events in poller.poll():
        try:
            if fd == listener.fileno():
                client = listener.accept()[0]
                client.setblocking(False)
                clients[client.fileno()] = client
                poller.register(client, select.EPOLLIN | select.EPOLLRDHUP)
            elif events != select.EPOLLIN:
                clients.pop(fd).close()
            elif (path := clients[fd].recv(4096).split(b" ")[1]) in STALLS:
                poller.modify(fd, select.EPOLLRDHUP)
                clients[fd].send(STALLS[path])
            else:
                clients[fd].send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        except (OSError, IndexError):
            if fd in clients:
                clients.pop(fd).close()
