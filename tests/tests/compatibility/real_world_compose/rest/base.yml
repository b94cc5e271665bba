services:
  usual:
    image: app
    stop_grace_period: 5s
