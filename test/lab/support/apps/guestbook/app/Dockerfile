FROM localhost/debian:1
COPY . /app
