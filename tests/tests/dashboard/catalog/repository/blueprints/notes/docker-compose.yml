services:
  web:
    image: busybox
    command: httpd -f
    environment:
      OWNER: ${OWNER}
      SESSION_KEY: ${SESSION_KEY}
      SMTP_HOST: ${SMTP_HOST}
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
