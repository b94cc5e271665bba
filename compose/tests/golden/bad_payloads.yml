services:
  web:
    image: nginx
    secrets: [unset]
secrets:
  nothing: {}
  two:
    file: ./two
    environment: A
  unset:
    environment: NOT_SET
  text:
    content: in the open
  outside:
    external: true
    file: ./outside
    labels: {a: b}
    template_driver: golang
  outside_wrong:
    external: maybe
  home:
    file: ~/key
  driver:
    file: ./driver
    template_driver: jinja
    driver: vault
  "a/b":
    file: ./ab
  list: [file]
  wrong:
    file: [a]
configs:
  nothing:
    external: false
    labels: {a: b}
  two:
    content: a
    environment: A
  keys:
    content: a
    driver: vault
    uid: 3
