# compose.yml maps this name to the image of the "water" service.
FROM water
COPY watch.py .
CMD ["python3", "watch.py"]
