FROM python
WORKDIR /site
COPY index.html .
CMD ["python3", "-m", "http.server", "8000"]
