# Creates a virtual environment in one stage and uses it in the next.
FROM python AS base
ENV PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1 \
    VIRTUAL_ENV=/opt/venv
ENV PATH="$VIRTUAL_ENV/bin:$PATH"

FROM base AS dependencies
ARG MIRROR
RUN python3 -m venv $VIRTUAL_ENV
COPY requirements.txt .
RUN pip install --no-cache-dir --no-compile --trusted-host "$MIRROR" -i "http://$MIRROR/pip" -r requirements.txt

FROM base
RUN useradd --system --uid 900 --create-home web
COPY --from=dependencies $VIRTUAL_ENV $VIRTUAL_ENV
WORKDIR /app
COPY --chown=web:web . .
USER web
EXPOSE 8000
CMD ["python", "-m", "app"]
