# Separate stages for dependencies, the build and the runtime image.
FROM node AS deps
ARG MIRROR
WORKDIR /app
COPY package*.json ./
RUN npm install --registry "http://$MIRROR/npm/" --no-audit --no-fund --no-update-notifier

FROM deps AS build
COPY . .
RUN npm run --no-update-notifier build

FROM node
ENV NODE_ENV production
WORKDIR /app
COPY --from=deps --chown=node:node /app/node_modules ./node_modules
COPY --from=build --chown=node:node /app/dist ./dist
USER node
EXPOSE 3000
CMD node dist/index.js
