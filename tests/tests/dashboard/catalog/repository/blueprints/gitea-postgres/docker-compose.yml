services:
  database:
    image: postgres:15
    environment:
      POSTGRES_USER: forge
      POSTGRES_PASSWORD: ${GITEA_DB_PASSWORD}
    volumes: ["database:/var/lib/postgresql/data"]
  gitea:
    image: gitea/gitea:1.25
    environment:
      GITEA__database__DB_TYPE: postgres
      GITEA__database__HOST: database:5432
      GITEA__database__NAME: forge
      GITEA__database__USER: forge
      GITEA__database__PASSWD: ${GITEA_DB_PASSWORD}
    volumes: ["repositories:/data"]
    depends_on: [database]

volumes:
  database:
  repositories:
