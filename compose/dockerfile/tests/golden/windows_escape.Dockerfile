# escape=`

FROM base
WORKDIR C:\app
RUN echo a `
    && echo b \
ENV A=`$PATH
COPY a.txt .\
