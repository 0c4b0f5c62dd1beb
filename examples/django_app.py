"""A Django project in one file, whose workers share a store in ./data.

pip install django gunicorn
gunicorn --workers 4 django_app:app                 also with --preload or -k gevent
python django_app.py runserver                      for development

curl -X POST http://127.0.0.1:8000/visits/home      count a visit
curl http://127.0.0.1:8000/visits/home              read the count
"""

import os

from django.conf import settings
from django.core.management import execute_from_command_line
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_http_methods

import dengine

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1", "localhost"])
store = dengine.connect(os.environ.get("STORE", "./data"))


@require_http_methods(["GET", "POST"])
def visits(request: HttpRequest, page: str) -> JsonResponse:
    key = f"visits/{page}"
    count = store.add(key) if request.method == "POST" else int(store.get(key, b"0"))
    return JsonResponse(count, safe=False)


urlpatterns = [path("visits/<page>", visits)]
app = get_wsgi_application()

if __name__ == "__main__":
    execute_from_command_line()
