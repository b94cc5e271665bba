FROM node AS base
ONBUILD COPY package.json /app/
ONBUILD RUN <<EOF
npm install
EOF
ONBUILD RUN ["npm", "test"]

FROM base
RUN npm start
