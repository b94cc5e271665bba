x-server: &server
  {image: python, command: python3 -S /server, configs: [server], stop_signal: SIGKILL}
configs: {server: {file: server.py}}
secrets: {users: {file: users}}
services:
  victim:
    <<: *server
    x-shoal-ingress:
      - {host: victim.test, port: 8000, tls: none}
      - {host: victim.test, path: /admin, port: 8000, tls: none, basic_auth: users}
  quiet:
    <<: *server
    x-shoal-ingress:
      - {host: quiet.test, port: 8000, tls: none}
      - {host: quiet.test, path: /admin, port: 8000, tls: none, basic_auth: users}
