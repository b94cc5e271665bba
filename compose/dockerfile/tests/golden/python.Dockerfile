ARG PYTHON=3.12
FROM python:${PYTHON}-slim as base
ENV PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1 \
    PATH="/venv/bin:$PATH"
WORKDIR /app

FROM base as builder
COPY requirements*.txt ./
RUN --mount=type=cache,target=/root/.cache/pip \
    --mount=type=secret,id=pip,target=/etc/pip.conf \
    python -m venv /venv && pip install -r requirements.txt

FROM base
COPY --from=builder /venv /venv
COPY --link --exclude=**/tests --exclude=*.md . .
COPY <<-"GUNICORN" <<SITE /etc/app/
	bind = "0.0.0.0:$PORT"
	workers = 2
	GUNICORN
path = "$PATH"
SITE
ARG DJANGO_SECRET_KEY
EXPOSE 8000
CMD gunicorn --config /etc/app/GUNICORN app.wsgi
