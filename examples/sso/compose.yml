# A site behind oauth2-proxy. Skip load.sh: this example pulls its images from their registries.
#
# At your OpenID Connect provider, register a client with the redirect URL
# https://wiki.localhost/oauth2/callback. Then deploy the stack, and open https://wiki.localhost/:
#
#     ISSUER=https://id.example.com CLIENT_ID=wiki CLIENT_SECRET=... EMAIL_DOMAIN=example.com \
#       COOKIE_SECRET=$(openssl rand -hex 16) ctl stack deploy -f compose.yml
services:
  wiki:
    image: python
    command: python3 /app.py
    volumes: ["./app.py:/app.py:ro"]
    init: true
    x-shoal-ingress:
      - host: ${DOMAIN:-wiki.localhost}
        port: 3000
        forward_auth:
          url: http://auth:4180/oauth2/auth
          headers: [X-Auth-Request-Email]
          sign_in: /oauth2/start

  auth:
    image: quay.io/oauth2-proxy/oauth2-proxy
    environment:
      OAUTH2_PROXY_HTTP_ADDRESS: 0.0.0.0:4180
      OAUTH2_PROXY_REVERSE_PROXY: "true"
      OAUTH2_PROXY_SET_XAUTHREQUEST: "true"
      OAUTH2_PROXY_PROVIDER: oidc
      OAUTH2_PROXY_CODE_CHALLENGE_METHOD: S256
      OAUTH2_PROXY_OIDC_ISSUER_URL: ${ISSUER:-}
      OAUTH2_PROXY_CLIENT_ID: ${CLIENT_ID:-wiki}
      OAUTH2_PROXY_CLIENT_SECRET: ${CLIENT_SECRET:-}
      OAUTH2_PROXY_COOKIE_SECRET: ${COOKIE_SECRET:-}
      OAUTH2_PROXY_EMAIL_DOMAINS: ${EMAIL_DOMAIN:-example.com}
    deploy:
      replicas: 2
    x-shoal-ingress: ${DOMAIN:-wiki.localhost}/oauth2:4180
